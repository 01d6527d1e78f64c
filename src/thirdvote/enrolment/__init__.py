"""Enrolment: issuing certificates to clusters, over SSH and HTTPS.

This package runs in a child process of the arbitrator. That process and the CLI use the key of the
certificate authority (CA), and the voting process never does. To start the child, the arbitrator
imports only the lightweight modules in `common.children`.
"""
