/* Keeps a pod's namespaces open: waits for SIGTERM, and reaps orphaned processes. */
#include <signal.h>
#include <sys/wait.h>
#include <unistd.h>

static void leave(int) {
  _exit(0);
}

static void reap(int) {
  while (waitpid(-1, nullptr, WNOHANG) > 0) {
  }
}

int main() {
  signal(SIGINT, leave);
  signal(SIGTERM, leave);
  signal(SIGCHLD, reap);
  for (;;) pause();
}
