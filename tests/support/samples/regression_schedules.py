"""Minimized schedules that once violated a simulator invariant.

The odd times and seeds come from the search that found a schedule. Hosts 1 and up are nodes, host 0
is the arbitrator, and negative hosts are the other arbitrators of its group.
"""

from thirdvote.sim.schedule import (
    ChangeSettings,
    Delay,
    DiskFails,
    Enrol,
    HangArbitrator,
    HangDaemon,
    Heal,
    KillArbitrator,
    KillCorosync,
    KillDaemon,
    OneWayLoss,
    PowerCut,
    PowerOn,
    Schedule,
    Setup,
    Shutdown,
    SlowLink,
    Split,
    StopDaemon,
)
from thirdvote.types import Algorithm, Handover, TieBreakerMode

LMS = Algorithm.LMS

REGRESSION_SCHEDULES = {
    "daemon killed between its new ring and its vote": Schedule(
        seed=5014,
        setup=Setup(),
        faults=(Split(at=7.5, sides=((1,), (0, 2))), KillDaemon(at=14.4, node=2)),
        until=29.1,
    ),
    "daemon killed, and the only one that could report its ring hangs": Schedule(
        seed=1725,
        setup=Setup(),
        faults=(
            Split(at=2.1, sides=((2,), (1,))),
            KillDaemon(at=2.5, node=2),
            HangDaemon(at=2.5, node=1, seconds=15.902),
        ),
        until=26.0,
    ),
    "nodes merge only while the arbitrator is down": Schedule(
        seed=2,
        setup=Setup(tie_breaker=TieBreakerMode.HIGHEST),
        faults=(
            Split(at=8.4, sides=((1,), (2,))),
            KillArbitrator(at=15.6, restart_s=8.0),
            Split(at=19.2),
            Split(at=22.0, sides=((1,), (0, 2))),
        ),
        until=40.0,
    ),
    "node cut off after joining, before it reports its ring": Schedule(
        seed=40092632,
        setup=Setup(algorithm=LMS, heuristics_s=0.3, persist_s=0.2, arbitrators=3),
        faults=(Split(at=8.2, sides=((2, 0), (1, -2))),),
        until=51.632,
    ),
    "daemon stops cleanly, then the nodes split": Schedule(
        seed=13318,
        setup=Setup(),
        faults=(
            StopDaemon(at=2.4, node=1),
            KillDaemon(at=2.5, node=2, restart_s=0.444),
            Split(at=4.7, sides=((1,), (0, 2))),
        ),
        until=20.2,
    ),
    "daemon stops cleanly, then the nodes split, under lms": Schedule(
        seed=22358,
        setup=Setup(algorithm=LMS),
        faults=(
            StopDaemon(at=2.8, node=2),
            KillDaemon(at=5.5, node=1, restart_s=0.68),
            Split(at=7.5, sides=((0, 1), (2,))),
        ),
        until=25.0,
    ),
    "both partitions reconnect after an arbitrator pause": Schedule(
        seed=374,
        setup=Setup(algorithm=LMS, timeout_ms=1_250, heuristics_s=0.3),
        faults=(HangArbitrator(at=2.5, seconds=2.683), OneWayLoss(at=4.6, source=1, target=2)),
        until=20.0,
    ),
    "two of three nodes isolated in turn": Schedule(
        seed=698,
        setup=Setup(nodes=3, algorithm=LMS, timeout_ms=1_000, latency_s=0.03),
        faults=(Split(at=2.4, sides=((2,), (0, 1, 3))), Split(at=5.05, sides=((1,), (0, 2, 3)))),
        until=27.6,
    ),
    "node lost while another shuts down": Schedule(
        seed=248,
        setup=Setup(
            nodes=3, algorithm=LMS, timeout_ms=1_250, token_ms=3_000, has_token_setting=True
        ),
        faults=(Split(at=2.5, sides=((1,), (0, 2, 3))), Shutdown(at=3.9, node=2)),
        until=24.1,
    ),
    "one of four nodes cannot hear the arbitrator, then they split": Schedule(
        seed=201165,
        setup=Setup(nodes=4, has_token_setting=True, latency_s=0.03),
        faults=(OneWayLoss(at=13.6, source=0, target=1), Split(at=32.8, sides=((2, 3), (1, 4)))),
        until=43.2,
    ),
    "two of three nodes lost together, then split before timing out": Schedule(
        seed=5007605,
        setup=Setup(nodes=3, algorithm=LMS),
        faults=(Split(at=5.2, sides=((0, 1), (2, 3))), Split(at=14.7, sides=((1, 3), (2,)))),
        until=32.4,
    ),
    "node lost during an arbitrator pause, token timeout configured": Schedule(
        seed=5007422,
        setup=Setup(
            timeout_ms=1_250,
            has_token_setting=True,
            late_answers=False,
            latency_s=0.03,
            persist_s=0.2,
        ),
        faults=(
            HangArbitrator(at=2.899, seconds=2.659),
            Split(at=3.272, sides=((2,), (0, 1))),
            HangArbitrator(at=3.272, seconds=3.073),
        ),
        until=19.4,
    ),
    "denied node has just lost its ring peer": Schedule(
        seed=3319,
        setup=Setup(nodes=3, algorithm=LMS),
        faults=(Split(at=6.9, sides=((1,), (2, 3))), KillCorosync(at=15.0, node=3)),
        until=33.8,
    ),
    "two unreachable nodes merge briefly, one with a killed daemon": Schedule(
        seed=10014830,
        setup=Setup(has_token_setting=True),
        faults=(
            Split(at=2.5, sides=((0, 2), (1,))),
            KillDaemon(at=12.0, node=2),
            Split(at=13.2, sides=((0, 1, 2),)),
            Split(at=17.0, sides=((1,), (2,))),
        ),
        until=38.85,
    ),
    "three unreachable nodes keep voting and lose a member": Schedule(
        seed=10018646,
        setup=Setup(nodes=5, algorithm=LMS, wait_for_all=True),
        faults=(Split(at=3.6, sides=((0, 4, 5), (1, 2, 3))), PowerCut(at=14.1, host=3)),
        until=51.3,
    ),
    "unreachable nodes keep voting, ring changes during an arbitrator pause": Schedule(
        seed=10025141,
        setup=Setup(
            nodes=4,
            algorithm=LMS,
            timeout_ms=1_250,
            tie_breaker=TieBreakerMode.HIGHEST,
            wait_for_all=True,
        ),
        faults=(
            Split(at=2.5, sides=((0, 1, 4), (2, 3))),
            HangArbitrator(at=13.265, seconds=4.967),
            Split(at=15.0, sides=((0, 3), (1, 2, 4))),
            PowerCut(at=25.5, host=2),
        ),
        until=38.8,
    ),
    "power cut while both nodes are cut off from the arbitrator": Schedule(
        seed=12235,
        setup=Setup(algorithm=LMS, token_ms=3_000),
        faults=(Split(at=4.0, sides=((1, 2), (0,))), PowerCut(at=17.3, host=1)),
        until=23.0,
    ),
    "daemon killed, then a ring change that the arbitrator reads late": Schedule(
        seed=40005287,
        setup=Setup(has_token_setting=True),
        faults=(
            KillDaemon(at=7.6, node=1),
            HangArbitrator(at=11.4, seconds=8.248),
            Split(at=12.7, sides=((1,), (0, 2))),
        ),
        until=25.0,
    ),
    "node is quorate through its peers, and its ledger write fails": Schedule(
        seed=40042458,
        setup=Setup(nodes=3, algorithm=LMS, timeout_ms=1_250, persist_s=0.2),
        faults=(DiskFails(at=2.8, seconds=8.236), Split(at=3.0, sides=((0, 1, 3), (2,)))),
        until=20.0,
    ),
    "three of four nodes continue unaided, and the arbitrator restarts": Schedule(
        seed=40061697,
        setup=Setup(nodes=4),
        faults=(
            Split(at=2.6, sides=((4,), (0, 1, 2, 3))),
            Shutdown(at=5.0, node=3),
            KillArbitrator(at=5.2, restart_s=0.019),
        ),
        until=20.0,
    ),
    "unacknowledged vote of a node that keeps voting": Schedule(
        seed=40063587,
        setup=Setup(
            algorithm=Algorithm.TWO_NODE_LMS,
            has_token_setting=True,
            tie_breaker=TieBreakerMode.HIGHEST,
        ),
        faults=(OneWayLoss(at=14.5, source=1, target=2), OneWayLoss(at=17.7, source=2, target=0)),
        until=50.0,
    ),
    "replies are lost some time before the ring breaks": Schedule(
        seed=40128386,
        setup=Setup(timeout_ms=4_000, late_answers=False, heuristics_s=0.3),
        faults=(OneWayLoss(at=5.6, source=0, target=2), Split(at=8.3, sides=((2,), (0, 1)))),
        until=20.0,
    ),
    "ledger lost, then a second arbitrator restart": Schedule(
        seed=40136233,
        setup=Setup(),
        faults=(
            KillArbitrator(at=6.9, restart_s=0.329, disk_lost=True),
            Split(at=6.9, sides=((1,), (0, 2))),
            KillArbitrator(at=14.3, restart_s=0.09),
        ),
        until=30.0,
    ),
    "rings change together although their members were lost in turn": Schedule(
        seed=40139503,
        setup=Setup(nodes=4, algorithm=LMS, token_ms=3_000, latency_s=0.03),
        faults=(
            Split(at=9.0, sides=((2, 4), (1, 3))),
            Split(at=11.0, sides=((3, 4), (0, 1, 2))),
            Split(at=11.5, sides=((0, 2), (3,), (1, 4))),
        ),
        until=30.0,
    ),
    "daemon killed before the arbitrator knows its cluster": Schedule(
        seed=40141443,
        setup=Setup(algorithm=LMS, has_token_setting=True, heuristics_s=0.3),
        faults=(
            OneWayLoss(at=4.1, source=2, target=1),
            KillArbitrator(at=4.8, restart_s=0.224, disk_lost=True),
            KillDaemon(at=6.0, node=1),
        ),
        until=40.0,
    ),
    "node denied in a ring that lost its token, then unreachable": Schedule(
        seed=40312142,
        setup=Setup(
            nodes=3, algorithm=LMS, has_token_setting=True, tie_breaker=TieBreakerMode.HIGHEST
        ),
        faults=(
            OneWayLoss(at=2.3, source=2, target=3),
            KillCorosync(at=12.7, node=1),
            OneWayLoss(at=13.1, source=2, target=0),
        ),
        until=30.0,
    ),
    "daemon times out on a slow reply to INIT": Schedule(
        seed=40568238,
        setup=Setup(algorithm=Algorithm.TWO_NODE_LMS),
        faults=(
            Split(at=9.7, sides=((1,), (0, 2))),
            Delay(at=12.1, host=0, other=1, seconds=0.14),
            Split(at=24.8, sides=((1,), (2,))),
        ),
        until=35.0,
    ),
    "two lost nodes merge, one with a dead daemon": Schedule(
        seed=40511142,
        setup=Setup(nodes=4),
        faults=(
            Split(at=5.8, sides=((4,), (2, 3), (1,))),
            KillDaemon(at=14.8, node=4),
            Split(at=16.8, sides=((0, 1, 3), (2, 4))),
        ),
        until=45.0,
    ),
    "killed daemon restarts and cannot reach the arbitrator": Schedule(
        seed=40577822,
        setup=Setup(algorithm=LMS),
        faults=(
            KillDaemon(at=7.4, node=2, restart_s=1.194),
            Split(at=8.1, sides=((0,), (1, 2))),
            Split(at=20.2, sides=((0, 1), (2,))),
        ),
        until=35.0,
    ),
    "daemon stops cleanly in a ring that just lost its token": Schedule(
        seed=40741106,
        setup=Setup(nodes=3, algorithm=LMS, has_token_setting=True),
        faults=(
            OneWayLoss(at=2.1, source=2, target=1),
            StopDaemon(at=4.5, node=1),
            KillCorosync(at=4.5, node=3),
        ),
        until=20.0,
    ),
    "node that timed out is in a ring that just lost its token": Schedule(
        seed=40822056,
        setup=Setup(nodes=5, algorithm=LMS),
        faults=(
            Split(at=9.4, sides=((4, 5), (0, 1), (2, 3))),
            Split(at=11.0, sides=((0, 1, 3), (2, 4, 5))),
            Split(at=14.8, sides=((1, 3, 4), (2, 5))),
        ),
        until=40.0,
    ),
    "lost node merges with a voteless node and must wait for it": Schedule(
        seed=40857930,
        setup=Setup(nodes=4, latency_s=0.03),
        faults=(Split(at=4.3, sides=((2, 3, 4), (1,))), Split(at=8.4, sides=((1, 2), (0, 3, 4)))),
        until=40.0,
    ),
    "Corosync restarts unnoticed by its peer, and the ledger is lost": Schedule(
        seed=50019812,
        setup=Setup(algorithm=LMS, timeout_ms=1_250, token_ms=3_000),
        faults=(
            KillCorosync(at=2.4, node=1),
            KillArbitrator(at=3.4, restart_s=2.551, disk_lost=True),
            PowerOn(at=3.4, host=1),
            Split(at=3.6, sides=((2,), (0, 1))),
        ),
        until=25.0,
    ),
    "delayed report arrives after the peer's, then its daemon stops": Schedule(
        seed=71154983,
        setup=Setup(),
        faults=(
            Split(at=7.5, sides=((2,), (0, 1))),
            Heal(at=9.7),
            StopDaemon(at=10.0, node=2),
            Split(at=11.3, sides=((2,), (0, 1))),
        ),
        until=24.154,
    ),
    "node that keeps voting is granted in an outdated ring, arbitrator restarts": Schedule(
        seed=71163308,
        setup=Setup(algorithm=LMS, has_token_setting=True, wait_for_all=True),
        faults=(
            OneWayLoss(at=7.4, source=2, target=1),
            KillArbitrator(at=17.1, restart_s=3.416),
            Split(at=23.8, sides=((1,), (0, 2))),
        ),
        until=59.777,
    ),
    "node is quorate only through its ring peer's vote, and both are lost": Schedule(
        seed=359475,
        setup=Setup(nodes=3, algorithm=LMS, token_ms=3_000, thirdvote_nodes=(2,)),
        faults=(
            Split(at=5.1, sides=((2,), (0, 1, 3))),
            StopDaemon(at=5.1, node=3),
            Split(at=15.9, sides=((3,), (0, 1, 2))),
            StopDaemon(at=20.7, node=1),
        ),
        until=54.109,
    ),
    "thirdvote node without a lease times out during heuristics in a new ring": Schedule(
        seed=1070139,
        setup=Setup(token_ms=3_000, heuristics_s=0.3, thirdvote_nodes=(1, 2), leases=1),
        faults=(Split(at=9.7, sides=((2,), (0, 1))),),
        until=40.0,
    ),
    "daemon restarts and stops before Corosync decides in the new ring": Schedule(
        seed=9,
        setup=Setup(token_ms=10_000, has_token_setting=True),
        faults=(
            Split(at=3.0, sides=((2,), (1,))),
            StopDaemon(at=25.9, node=2),
            PowerOn(at=25.95, host=2),
            StopDaemon(at=28.1, node=2),
        ),
        until=40.0,
    ),
    "daemon restarts and stops within half a second": Schedule(
        seed=137,
        setup=Setup(timeout_ms=1_000, token_ms=3_000, has_token_setting=True, latency_s=0.03),
        faults=(
            Split(at=2.564, sides=((1,), (2,))),
            StopDaemon(at=9.002, node=1, restart_s=0.048),
            PowerOn(at=9.091, host=1),
            StopDaemon(at=9.35, node=1),
        ),
        until=30.0,
    ),
    "Corosync restarts without a daemon, and its ring peer is silent": Schedule(
        seed=9691,
        setup=Setup(
            nodes=3,
            algorithm=LMS,
            timeout_ms=1_250,
            sync_timeout_ms=12_000,
            token_ms=3_000,
            has_token_setting=True,
        ),
        faults=(
            StopDaemon(at=5.9, node=2),
            Split(at=8.9, sides=((1, 2), (3,))),
            PowerCut(at=17.4, host=2),
            PowerOn(at=17.6, host=2),
            Split(at=18.1, sides=((2,), (1, 3))),
            Split(at=18.4, sides=((0, 2, 3), (1,))),
        ),
        until=27.7,
    ),
    "node denied in a ring that lost its token, short sync_timeout": Schedule(
        seed=2125,
        setup=Setup(
            nodes=3,
            algorithm=LMS,
            timeout_ms=1_250,
            sync_timeout_ms=5_000,
            token_ms=10_000,
            has_token_setting=True,
            tie_breaker=TieBreakerMode.HIGHEST,
        ),
        faults=(
            Split(at=6.7, sides=((0, 2), (1, 3))),
            StopDaemon(at=28.4, node=3),
            Split(at=30.5, sides=((3,), (0, 1, 2))),
        ),
        until=71.2,
    ),
    "thirdvote node votes in a broken ring, and Corosync waits for that vote": Schedule(
        seed=5014463,
        setup=Setup(token_ms=3_000, heuristics_s=0.3, persist_s=0.2, thirdvote_nodes=(1,)),
        faults=(
            Split(at=6.5, sides=((0, 2), (1,))),
            Heal(at=25.5),
            Split(at=27.0, sides=((1,), (2,))),
            Split(at=33.5, sides=((1,), (0, 2))),
        ),
        until=73.497,
    ),
    "connected nodes are granted the vote under unsafe settings": Schedule(
        seed=5020254,
        setup=Setup(nodes=4, thirdvote_nodes=(1, 2, 3, 4)),
        faults=(
            Split(at=3.9, sides=((1, 3), (2, 4))),
            StopDaemon(at=41.5, node=3, restart_s=0.093),
            ChangeSettings(
                at=41.5, handover=Handover.STOCK, token_ms=20_000, sync_timeout_ms=45_000
            ),
            ChangeSettings(at=43.0, token_ms=10_000, tls=False, restart_s=0.169),
        ),
        until=48.765,
    ),
    "node enrolled again and rejected after its ring lost the token": Schedule(
        seed=9005690,
        setup=Setup(nodes=4, algorithm=LMS, timeout_ms=1_250, token_ms=4_300),
        faults=(Split(at=2.1, sides=((1, 2, 3), (4,))), Enrol(at=10.6, node=4)),
        until=19.117,
    ),
    "daemon restarts while its node is isolated": Schedule(
        seed=9006506,
        setup=Setup(nodes=5, algorithm=LMS, token_ms=4_950),
        faults=(
            Split(at=3.3, sides=((1,), (0, 2, 3, 4, 5))),
            StopDaemon(at=3.356, node=1),
            PowerOn(at=3.4, host=1),
        ),
        until=23.557,
    ),
    "nodes merge just at the final check": Schedule(
        seed=9000255,
        setup=Setup(
            token_ms=5_000, tie_breaker=TieBreakerMode.HIGHEST, heuristics_s=0.3, latency_s=0.03
        ),
        faults=(
            Enrol(at=3.5, node=1),
            Enrol(at=4.1, node=2),
            KillCorosync(at=8.0, node=2),
            PowerCut(at=8.6, host=1),
        ),
        until=28.34,
    ),
    "vote that is granted again does not arrive": Schedule(
        seed=11008284,
        setup=Setup(timeout_ms=1_250, keep_active_partition=False),
        faults=(
            Split(at=2.7, sides=((1,), (2,))),
            Split(at=5.2, sides=((1,), (0, 2))),
            KillDaemon(at=8.0, node=1, restart_s=0.02),
            Split(at=8.2, sides=((0, 1), (2,))),
        ),
        until=16.246,
    ),
    "cleanly stopped daemon's node is still in a ring whose peer returns": Schedule(
        seed=11012426,
        setup=Setup(token_ms=3_000, has_token_setting=True),
        faults=(
            OneWayLoss(at=9.7, source=2, target=1),
            StopDaemon(at=11.4, node=2),
            KillDaemon(at=13.2, node=1, restart_s=0.952),
            ChangeSettings(at=13.8, handover=Handover.STOCK, token_ms=3_000),
            ChangeSettings(at=16.4, token_ms=5_000, restart_s=0.622),
        ),
        until=49.53,
    ),
    "node isolated just as another shuts down": Schedule(
        seed=12000291,
        setup=Setup(nodes=3, token_ms=3_650, thirdvote_nodes=(1, 2, 3)),
        faults=(
            Shutdown(at=3.0, node=2),
            Split(at=3.0, sides=((0, 1, 2), (3,))),
            PowerOn(at=8.5, host=2),
        ),
        until=22.302,
    ),
    "node isolated under lms": Schedule(
        seed=200109,
        setup=Setup(algorithm=LMS, timeout_ms=2_500),
        faults=(Split(at=2.8, sides=((1,), (0, 2))),),
        until=37.4,
    ),
    "nodes split, and each reaches a different arbitrator": Schedule(
        seed=12,
        setup=Setup(algorithm=LMS, heuristics_s=0.3, persist_s=0.2, arbitrators=3),
        faults=(Split(at=8.3, sides=((2, 0), (1, -2))),),
        until=51.6,
    ),
    "node isolated just before another shuts down, during an arbitrator pause": Schedule(
        seed=126458,
        setup=Setup(nodes=3, token_ms=3_650, thirdvote_nodes=(1, 2, 3)),
        faults=(
            Split(at=2.937, sides=((0, 1, 2), (3,))),
            Shutdown(at=3.0, node=2),
            HangArbitrator(at=3.511, seconds=4.253),
            PowerOn(at=8.437, host=2),
            KillDaemon(at=11.225, node=2),
        ),
        until=22.302,
    ),
    "disk fails under unsafe settings": Schedule(
        seed=31211,
        setup=Setup(nodes=4, thirdvote_nodes=(1, 2, 3, 4)),
        faults=(
            Split(at=3.9, sides=((1, 3), (2, 4))),
            DiskFails(at=41.472, seconds=9.415),
            StopDaemon(at=41.5, node=3, restart_s=0.093),
            ChangeSettings(
                at=41.5, handover=Handover.STOCK, token_ms=20_000, sync_timeout_ms=45_000
            ),
            ChangeSettings(at=43.0, token_ms=10_000, tls=False, restart_s=0.169),
        ),
        until=51.0,
    ),
    "only reachable node loses its daemon, then merges with another": Schedule(
        seed=604620,
        setup=Setup(nodes=4),
        faults=(
            Split(at=5.8, sides=((4,), (2, 3), (1,))),
            Split(at=6.497, sides=((0, 4), (1, 2, 3))),
            KillDaemon(at=14.788, node=4),
            Split(at=16.8, sides=((0, 1, 3), (2, 4))),
        ),
        until=52.8,
    ),
    "last of three waits for an isolated and a stopped node, arbitrator pauses": Schedule(
        seed=287508,
        setup=Setup(nodes=3, algorithm=LMS, timeout_ms=1_250),
        faults=(
            Split(at=2.5, sides=((1,), (0, 2, 3))),
            HangArbitrator(at=2.8, seconds=11.549),
            Shutdown(at=3.7, node=2),
        ),
        until=39.741,
    ),
    "last of three waits for the other two, and the ledger is lost": Schedule(
        seed=129763,
        setup=Setup(nodes=3, algorithm=LMS, timeout_ms=1_250),
        faults=(
            Split(at=2.5, sides=((1,), (0, 2, 3))),
            Shutdown(at=3.7, node=2),
            KillArbitrator(at=6.6, restart_s=0.288, disk_lost=True),
        ),
        until=42.61,
    ),
    "silent node is checked a rounding error before its deadline": Schedule(
        seed=607899,
        setup=Setup(
            nodes=3,
            algorithm=LMS,
            timeout_ms=2_500,
            has_token_setting=True,
            tie_breaker=TieBreakerMode.HIGHEST,
            extreme=True,
        ),
        faults=(
            OneWayLoss(at=2.0, source=2, target=3),
            KillCorosync(at=10.689, node=1),
            HangArbitrator(at=10.923, seconds=0.937),
            OneWayLoss(at=11.089, source=2, target=0),
        ),
        until=30.0,
    ),
    "node votes without an arbitrator in a ring missing from the ledger": Schedule(
        seed=375154,
        setup=Setup(algorithm=LMS, has_token_setting=True, wait_for_all=True),
        faults=(
            OneWayLoss(at=7.4, source=2, target=1),
            DiskFails(at=9.7, seconds=8.727),
            KillArbitrator(at=17.6, restart_s=3.416),
            Split(at=23.8, sides=((1,), (0, 2))),
        ),
        until=59.777,
    ),
    "lost node merges with a voteless node whose daemon is dead": Schedule(
        seed=326082,
        setup=Setup(nodes=4, has_token_setting=True),
        faults=(
            Split(at=5.8, sides=((4,), (2, 3), (1,))),
            KillDaemon(at=14.8, node=4),
            Split(at=16.8, sides=((0, 1, 3), (2, 4))),
        ),
        until=52.8,
    ),
    "split heals when only one node has a new ring, and the other's daemon stops": Schedule(
        seed=846160,
        setup=Setup(extreme=True),
        faults=(Split(at=7.179, sides=((2,), (0, 1))), Heal(at=9.379), StopDaemon(at=9.7, node=2)),
        until=24.154,
    ),
    "daemon killed while waiting for its vote, then the nodes merge unobserved": Schedule(
        seed=836418,
        setup=Setup(heuristics_s=0.3, extreme=True),
        faults=(
            Split(at=2.5, sides=((0, 2), (1,))),
            KillArbitrator(at=3.1, restart_s=0.145),
            KillDaemon(at=12.0, node=2),
            Split(at=13.2, sides=((0, 1, 2),)),
            Split(at=17.1, sides=((2,), (0, 1))),
        ),
        until=53.123,
    ),
    "inquorate node treated as a holder, token timeout outlasts its daemon's wait": Schedule(
        seed=2066,
        setup=Setup(nodes=3, algorithm=LMS, thirdvote_nodes=(2, 3)),
        faults=(
            Split(at=4.9, sides=((1, 3), (2,))),
            ChangeSettings(at=36.0, handover=Handover.STOCK, token_ms=25_000),
            ChangeSettings(at=36.036, token_ms=25_000),
        ),
        until=52.2,
    ),
    "daemon stops cleanly just before its node notices the split": Schedule(
        seed=82788,
        setup=Setup(nodes=4, algorithm=LMS, token_ms=4300, extreme=True),
        faults=(Split(at=2.1, sides=((1, 2, 3), (4,))), Enrol(at=10.8, node=4)),
        until=19.1,
    ),
    "daemon restarts, and hangs before reporting that its node is inquorate": Schedule(
        seed=1026554,
        setup=Setup(algorithm=Algorithm.TWO_NODE_LMS, token_ms=3000, thirdvote_nodes=(1, 2)),
        faults=(
            Split(at=2.6, sides=((2,), (1,))),
            StopDaemon(at=9.2, node=2, restart_s=0.0),
            HangDaemon(at=9.231, node=2, seconds=13.241),
        ),
        until=39.5,
    ),
    "node cut off before its grant, and another arbitrator takes over": Schedule(
        seed=832480,
        setup=Setup(algorithm=LMS, heuristics_s=0.3, persist_s=0.2, arbitrators=3, extreme=True),
        faults=(Split(at=8.1, sides=((2, 0), (1, -2))),),
        until=51.6,
    ),
    "daemon killed before any node reports its configuration, ledger lost": Schedule(
        seed=192631,
        setup=Setup(
            algorithm=LMS, timeout_ms=2500, has_token_setting=True, heuristics_s=0.3, extreme=True
        ),
        faults=(
            OneWayLoss(at=4.1, source=2, target=1),
            KillArbitrator(at=4.8, restart_s=0.224, disk_lost=True),
            KillDaemon(at=6.0, node=1),
        ),
        until=40.0,
    ),
    "Corosync's sync_timeout is shorter than the settings say": Schedule(
        seed=1057177,
        setup=Setup(
            algorithm=Algorithm.TWO_NODE_LMS, sync_timeout_ms=12_000, has_sync_timeout_setting=False
        ),
        faults=(Split(at=9.6, sides=((2,), (0, 1))),),
        until=75.0,
    ),
    "node loses the arbitrator long after the token, token timeout reported": Schedule(
        seed=200314,
        setup=Setup(timeout_ms=1_250, token_ms=10_000, has_reported_timeouts=True),
        faults=(Split(at=9.76, sides=((1,), (2,))), Split(at=22.785, sides=((2,), (0, 1)))),
        until=47.785,
    ),
    "peer reconnects long after the token is lost, token timeout reported": Schedule(
        seed=200174,
        setup=Setup(timeout_ms=1_250, token_ms=10_000, has_reported_timeouts=True),
        faults=(Split(at=9.949, sides=((1,), (0, 2))), Split(at=24.95, sides=((2,), (0, 1)))),
        until=49.95,
    ),
    "hung daemon resumes after its node was cut off": Schedule(
        seed=18873,
        setup=Setup(token_ms=3_000, timeout_ms=2_500, has_reported_timeouts=True),
        faults=(
            HangDaemon(at=23.1006, node=1, seconds=3.0),
            Split(at=24.9931, sides=((1,), (0, 2))),
        ),
        until=75.0,
    ),
    "node cut off after an arbitrator pause delayed its last echo": Schedule(
        seed=39977,
        setup=Setup(token_ms=5_000),
        faults=(HangArbitrator(at=23.304, seconds=3.0), Split(at=31.2054, sides=((1,), (0, 2)))),
        until=110.0,
    ),
    "restored old ledger lacks the vote that a lone node keeps": Schedule(
        seed=558,
        setup=Setup(token_ms=3_000, timeout_ms=2_500, thirdvote_nodes=(1, 2)),
        faults=(
            Split(at=10.3476, sides=((1,), (0, 2))),
            KillArbitrator(at=50.18, restart_s=1.4114, disk_old=True),
            Split(at=51.2448, sides=((2,), (0, 1))),
        ),
        until=130.0,
    ),
    "ledger lost while a lone node keeps its vote": Schedule(
        seed=558,
        setup=Setup(token_ms=3_000, timeout_ms=2_500, thirdvote_nodes=(1, 2)),
        faults=(
            Split(at=10.3476, sides=((1,), (0, 2))),
            KillArbitrator(at=50.18, restart_s=1.4114, disk_lost=True),
            Split(at=51.2448, sides=((2,), (0, 1))),
        ),
        until=130.0,
    ),
    "unreported token timeout hides the peer's restart, then the node shuts down": Schedule(
        seed=956,
        setup=Setup(token_ms=30_000),
        faults=(
            Split(at=2.3, sides=((2,), (1,))),
            PowerCut(at=2.4, host=2),
            PowerOn(at=2.5, host=2),
            Shutdown(at=17.8, node=1),
        ),
        until=70.395,
    ),
    "unreported token timeout hides the peer's restart, then the daemon is killed": Schedule(
        seed=956,
        setup=Setup(token_ms=30_000),
        faults=(
            Split(at=2.3, sides=((2,), (1,))),
            PowerCut(at=2.4, host=2),
            PowerOn(at=2.5, host=2),
            KillDaemon(at=17.8, node=1),
        ),
        until=70.395,
    ),
    "daemon hangs behind a slow link, then the nodes split": Schedule(
        seed=1,
        setup=Setup(),
        faults=(
            Delay(at=2.0, host=0, other=2, seconds=0.1),
            HangDaemon(at=30.0, node=2, seconds=300.0),
            Split(at=31.0, sides=((1,), (2,))),
        ),
        until=200.0,
    ),
    "2nodelms: Corosync is killed after a split, and starts again alone": Schedule(
        seed=104238,
        setup=Setup(algorithm=Algorithm.TWO_NODE_LMS),
        faults=(
            Split(at=2.7, sides=((0, 2), (1,))),
            KillCorosync(at=13.0, node=2),
            PowerOn(at=15.6, host=2),
        ),
        until=149.241,
    ),
    "2nodelms: a node that holds no vote is lost while the settings change": Schedule(
        seed=1890,
        setup=Setup(algorithm=Algorithm.TWO_NODE_LMS, thirdvote_nodes=(1,)),
        faults=(
            KillDaemon(at=17.973, node=1, restart_s=None),
            Split(at=18.0, sides=((1,), (0, 2))),
            Enrol(at=18.0, node=2),
            ChangeSettings(
                at=24.7,
                handover=Handover.SAFE,
                token_ms=3_000,
                sync_timeout_ms=None,
                late_answers=True,
                tls=True,
                restart_s=2.064,
            ),
        ),
        until=251.623,
    ),
    "2nodelms: the only node with a lease wins a split, and is then cut off": Schedule(
        seed=204303,
        setup=Setup(algorithm=Algorithm.TWO_NODE_LMS, thirdvote_nodes=(1,)),
        faults=(Split(at=8.6, sides=((1,), (2,))), Split(at=19.9, sides=((1,), (0, 2)))),
        until=150.517,
    ),
    "three of four nodes have quorum, and one of them changes places with the fourth": Schedule(
        seed=201709,
        setup=Setup(nodes=4, heuristics_s=0.3, thirdvote_nodes=(1, 2, 3, 4)),
        faults=(Split(at=2.8, sides=((1, 2, 3), (0, 4))), Split(at=9.5, sides=((1, 3, 4), (0, 2)))),
        until=31.205,
    ),
    "lms: a slow node confirms its NACK in a ring that the other member has left": Schedule(
        seed=304287,
        setup=Setup(nodes=4, algorithm=LMS, token_ms=3_000, thirdvote_nodes=(3, 4)),
        faults=(
            Split(at=2.0, sides=((0, 2, 4), (1, 3))),
            SlowLink(at=7.1, node=4, up_s=0.845, down_s=0.258),
            Split(at=11.5, sides=((2,), (1, 3, 4))),
            PowerCut(at=12.2, host=2),
            PowerOn(at=13.1, host=2),
        ),
        until=141.452,
    ),
    "lms: a node that was told to wait is cut off, and its ring changes again": Schedule(
        seed=166,
        setup=Setup(
            nodes=3,
            algorithm=LMS,
            wait_for_all=True,
            timeout_ms=2_500,
            token_ms=1_000,
            has_reported_timeouts=True,
        ),
        faults=(
            Split(at=5.0, sides=((1,), (2,), (3,))),
            Split(at=15.0, sides=((1, 2, 3), (0,))),
            Split(at=46.324, sides=((1,), (2, 3), (0,))),
            Split(at=50.045, sides=((1,), (0, 2, 3))),
            StopDaemon(at=51.032, node=3, restart_s=None),
            Split(at=51.082, sides=((0, 1), (2, 3))),
            Split(at=73.248, sides=((0, 1), (2,), (3,))),
        ),
        until=140.0,
    ),
    "lms: one of three nodes is shut down, and another is cut off": Schedule(
        seed=102584,
        setup=Setup(nodes=3, algorithm=LMS, latency_s=0.15),
        faults=(Shutdown(at=6.7, node=2), Split(at=8.5, sides=((1,), (0, 2, 3)))),
        until=179.083,
    ),
    "an unknown, slow token, and a second split after the first was detected": Schedule(
        seed=1,
        setup=Setup(nodes=4, token_ms=30_000),
        faults=(Split(at=3.0, sides=((1, 2), (3, 4))), Split(at=100.0, sides=((0, 1, 3, 4), (2,)))),
        until=200.0,
    ),
    "lms: spare nodes join the winner during a pause, and one of them reports first": Schedule(
        seed=1,
        setup=Setup(
            nodes=3,
            algorithm=LMS,
            token_ms=3_000,
            has_reported_timeouts=True,
            thirdvote_nodes=(1, 2),
        ),
        faults=(
            Shutdown(at=5.0, node=2),
            Shutdown(at=20.0, node=3),
            HangArbitrator(at=60.0, seconds=12.0),
            OneWayLoss(at=60.0, source=0, target=1),
            OneWayLoss(at=60.0, source=1, target=0),
            OneWayLoss(at=60.0, source=0, target=3),
            OneWayLoss(at=60.0, source=3, target=0),
            PowerOn(at=60.1, host=2),
            PowerOn(at=60.1, host=3),
            Split(at=64.0, sides=((1, 2), (3,))),
        ),
        until=90.0,
    ),
    "an echo is delayed, the next is unanswered, and then the ring breaks": Schedule(
        seed=0,
        setup=Setup(token_ms=3_000),
        faults=(
            Split(at=31.5, sides=((2,), (0,))),
            Split(at=33.2),
            Split(at=40.6, sides=((2,), (0,))),
            Split(at=42.6, sides=((2,), (0, 1))),
        ),
        until=80.0,
    ),
}
