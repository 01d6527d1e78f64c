"""The commands that `ssh-copy-id` runs on the server, by OpenSSH version."""

OPENSSH_9_2 = (
    'exec sh -c \'cd ; umask 077 ; mkdir -p ".ssh" && '
    "{ [ -z `tail -1c .ssh/authorized_keys 2>/dev/null` ] || echo >> "
    '".ssh/authorized_keys" || exit 1 ; } && cat >> ".ssh/authorized_keys" || exit 1 ; '
    "if type restorecon >/dev/null 2>&1 ; then "
    'restorecon -F ".ssh" ".ssh/authorized_keys" ; fi\''
)
OPENSSH_10 = (
    'exec sh -c \'cd; umask 077; AUTH_KEY_FILE=".ssh/authorized_keys"; '
    '[ -f /etc/openwrt_release ] && { [ "$LOGNAME" = "root" ] || '
    '[ "$(id -u)" = "0" ]; } && AUTH_KEY_FILE=/etc/dropbear/authorized_keys; '
    '[ "`uname -s`" = "Haiku" ] && '
    "AUTH_KEY_FILE=config/settings/ssh/authorized_keys; "
    'AUTH_KEY_DIR=`dirname "${AUTH_KEY_FILE}"`; mkdir -p "${AUTH_KEY_DIR}" && '
    '{ [ -z "`tail -1c "${AUTH_KEY_FILE}" 2>/dev/null`" ] || echo >> "${AUTH_KEY_FILE}" || '
    'exit 1; } && cat >> "${AUTH_KEY_FILE}" || '
    'exit 1; if type restorecon >/dev/null 2>&1; then restorecon -F "${AUTH_KEY_DIR}" '
    '"${AUTH_KEY_FILE}"; fi \''
)
