"""The secrets and addresses that the dashboard keeps: passwords, tokens, cookies and URLs."""
