"""Decide which nodes of a cluster get the arbitrator's vote, and when.

Two parts of a cluster must never be quorate at the same time. Choosing a winner is the easy half
of that. The hard half is that a node we can no longer reach may still be running with the vote
that we gave it earlier, so the winner has to wait until that node has lost quorum.

This package does no I/O and reads no clock. Events come in together with the current time, and
effects go out, so the server, the tests and the simulator all run the same code.

Terms:

    daemon      The process that connects a node to the arbitrator: `corosync-qdevice` or
                `thirdvote node`. We send it an ACK to grant the vote, or a NACK to deny it.
    ring        One membership that Corosync has installed, identified by a ring ID. Corosync
                forms a new ring whenever a node joins or is lost.
    partition   Nodes that can reach each other, and therefore end up in one ring.
    holder      A node that may have the vote: it was granted the vote, is about to be, or is
                presumed to have it because we cannot rule that out.
    blocker     A node outside the winning partition that the winners must wait for, usually
                because it may still be quorate. A blocker need not be a holder.
    release     To stop treating a node as a holder or blocker, because it has confirmed that it
                is inquorate, its vote has timed out, or the operator has declared it off. The
                `fast` policy also releases a lost node that may still be quorate.
    lease       A vote that expires unless it is renewed. Only `thirdvote node` uses leases. The
                *lone lease* is a longer one, for a partition that lacks a configured node and has
                no live rival.
    ledger      The durable record of holders, which tells a restarted arbitrator whom to wait for.
    echo        The heartbeat that a daemon sends. It withdraws its vote if we stop replying,
                unless it has no lease and uses 2nodelms, or lms with `wait_for_all`.
    probe       A VOTE_INFO message that changes no vote, sent to test whether a node responds.

Start with `state_machine`, and follow the reading order under "How a vote is decided" in
docs/contributing/architecture.md. Read the docstring of `release_time` before you change any
timing.
"""
