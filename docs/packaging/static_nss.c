/* Linked into the static programs for Linux.
 *
 * A static glibc still loads the modules that /etc/nsswitch.conf names, and crashes in some of them, such as those of systemd.
 * So the program uses only the sources that are built in: /etc/passwd, /etc/hosts and DNS. */

#include <nss.h>

__attribute__((constructor)) static void use_builtin_sources(void) {
    __nss_configure_lookup("passwd", "files");
    __nss_configure_lookup("hosts", "files dns");
}
