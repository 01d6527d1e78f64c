"""A fake of the enrolment client through which `thirdvote join` contacts the arbitrator."""

from dataclasses import dataclass, field

from thirdvote.core.portable.outlook import NO_RISKS
from thirdvote.errors import UserError


@dataclass
class FakeEnrolment:
    """A fake arbitrator enrolment.
    Attributes:
        signing_error: If set, signing fails with this message.
        rejection: The arbitrator's reason for rejecting the cluster, and its hint.
        by_certificate: The IDs of the nodes that use the new and the old certificate, or an error.
    """

    port: int = 5403
    signing_error: str | None = None
    signed: list = field(default_factory=list)
    confirmed: list = field(default_factory=list)
    revoked: list = field(default_factory=list)
    times: dict = field(default_factory=dict)
    advice: str = ""
    rejection: tuple = ("", "")
    receipt: str = "receipt"
    revokes_older: bool = False
    by_certificate: tuple = ((1, 2, 3), ())

    def fetch_authority(self):
        return "authority\n"

    def vote_port(self, cluster_name):
        return self.port

    def request_certificate(self, cluster_name, request):
        self.signed.append((cluster_name, request))
        if self.signing_error:
            raise UserError(self.signing_error, "make another one")
        return "certificate\n"

    def resume(self, receipt):
        self.receipt = receipt

    def send_timeout_report(self, cluster_name, times, nodes):
        self.times.update(times.to_json())
        return NO_RISKS

    def explain_rejection(self, cluster_name):
        return self.rejection

    def nodes_by_certificate(self, cluster_name):
        if isinstance(self.by_certificate, UserError):
            raise self.by_certificate
        return self.by_certificate

    def confirm_certificate(self, cluster_name, may_revoke=True):
        if may_revoke:
            self.confirmed.append(cluster_name)
        return self.advice

    def revoke_certificate(self, cluster_name):
        self.revoked.append(cluster_name)
        return "the token can be used again"
