"""The certificate authority (CA), the certificates that it signs, and NSS databases.

The arbitrator runs its own CA, which signs the server certificate and a client certificate for
each cluster. The files live in the PKI directory, `pki/` in the data directory. Two records
accompany them: the *inventory* of certificates that were issued to clusters, and the *revocation
list*. Replacing the CA while its nodes are still being served is called a *rollover*.

Corosync's own programs, the *stock* programs, keep their certificates in NSS databases instead.

The arbitrator process does not load the cryptography library. It leaves the work that needs the
library to a child process; see `worker_client`.
"""
