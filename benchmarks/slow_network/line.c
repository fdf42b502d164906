/* A network line with a rate and a delay, for kernels without netem.
 *
 *     line DEVICE SITE_NAMESPACE COORDINATOR_NAMESPACE BITS_PER_SECOND ROUND_TRIP_SECONDS
 *
 * Creates the TUN device DEVICE in both network namespaces and forwards IPv4 packets between them,
 * so TCP runs from end to end. Each direction has a drop-tail queue that holds one round trip.
 *
 * Whenever packets have arrived, but at most every 5 ms, it prints the time and four totals: bytes
 * of IP packets and of TCP payload up (from the site), then the same down. The first line means
 * that the devices exist.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <linux/if_tun.h>
#include <linux/virtio_net.h>
#include <net/if.h>
#include <netinet/in.h>
#include <poll.h>
#include <sched.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/resource.h>
#include <time.h>
#include <unistd.h>

#define REPORT_SECONDS 0.005

struct packet {
    struct packet *next;
    double arrives;
    long size, wire, payload;
    unsigned char data[];
};

struct direction {
    int from, to;
    struct packet *first, *last;
    double busy_until;
    long long wire, payload;
};

static double bytes_per_second, round_trip;

static void fail(const char *what) {
    perror(what);
    exit(1);
}

static double now(clockid_t clock) {
    struct timespec time;
    clock_gettime(clock, &time);
    return time.tv_sec + time.tv_nsec / 1e9;
}

/* Like a network card, the device takes several TCP segments at once, which saves most of the
 * processor time that the line would otherwise take from the measured systems. */
static int open_device(const char *name, const char *namespace) {
    int space = open(namespace, O_RDONLY);
    if (space < 0 || setns(space, CLONE_NEWNET) < 0) fail(namespace);
    struct ifreq request = {.ifr_flags = IFF_TUN | IFF_NO_PI | IFF_VNET_HDR};
    strncpy(request.ifr_name, name, IFNAMSIZ - 1);
    int device = open("/dev/net/tun", O_RDWR | O_NONBLOCK);
    if (device < 0 || ioctl(device, TUNSETIFF, &request) < 0) fail("/dev/net/tun");
    if (ioctl(device, TUNSETOFFLOAD, TUN_F_CSUM | TUN_F_TSO4) < 0) fail("TUNSETOFFLOAD");
    close(space);
    return device;
}

/* Count the packet as it would be on a wire, where each segment has its own headers. */
static void measure(struct packet *packet) {
    struct virtio_net_hdr offload;
    memcpy(&offload, packet->data, sizeof offload);
    const unsigned char *ip = packet->data + sizeof offload;
    packet->wire = packet->size - sizeof offload;
    packet->payload = 0;
    if (ip[0] >> 4 != 4 || ip[9] != IPPROTO_TCP) return;
    long headers = 4 * (ip[0] & 15);
    headers += 4 * (ip[headers + 12] >> 4);
    packet->payload = packet->wire - headers;
    if (offload.gso_type != VIRTIO_NET_HDR_GSO_NONE)
        packet->wire += (packet->payload - 1) / offload.gso_size * headers;
}

static void accept_packets(struct direction *way) {
    static unsigned char buffer[1 << 17];
    long size;
    while ((size = read(way->from, buffer, sizeof buffer)) > 0) {
        double time = now(CLOCK_MONOTONIC);
        if (way->busy_until - time > round_trip) continue; /* the queue is full */
        struct packet *packet = malloc(sizeof *packet + size);
        if (!packet) fail("malloc");
        *packet = (struct packet){.size = size};
        memcpy(packet->data, buffer, size);
        measure(packet);
        if (way->busy_until < time) way->busy_until = time;
        way->busy_until += packet->wire / bytes_per_second;
        packet->arrives = way->busy_until + round_trip / 2;
        *(way->first ? &way->last->next : &way->first) = packet;
        way->last = packet;
    }
    if (errno != EAGAIN) fail("read");
}

static int deliver_packets(struct direction *way) {
    int delivered = 0;
    for (struct packet *packet; (packet = way->first) && packet->arrives <= now(CLOCK_MONOTONIC);) {
        if (write(way->to, packet->data, packet->size) == packet->size) {
            way->wire += packet->wire;
            way->payload += packet->payload;
            delivered = 1;
        } else if (errno != EIO) { /* EIO: the device is not up yet */
            fail("write");
        }
        way->first = packet->next;
        free(packet);
    }
    return delivered;
}

int main(int count, char **words) {
    if (count != 6) return fputs("line: wrong number of arguments\n", stderr), 2;
    int site = open_device(words[1], words[2]), coordinator = open_device(words[1], words[3]);
    bytes_per_second = atof(words[4]) / 8;
    round_trip = atof(words[5]);
    /* A real line does not wait for a processor. */
    if (setpriority(PRIO_PROCESS, 0, -20) < 0) perror("setpriority");
    struct direction up = {.from = site, .to = coordinator}, down = {.from = coordinator, .to = site};
    struct pollfd devices[] = {{.fd = site, .events = POLLIN}, {.fd = coordinator, .events = POLLIN}};
    double next_report = 0;
    for (int has_news = 1;;) {
        accept_packets(&up);
        accept_packets(&down);
        has_news |= deliver_packets(&up) | deliver_packets(&down);
        double time = now(CLOCK_MONOTONIC), wake = time + 1;
        if (has_news && time >= next_report) {
            printf("%.4f %lld %lld %lld %lld\n", now(CLOCK_REALTIME), up.wire, up.payload,
                   down.wire, down.payload);
            if (fflush(stdout)) fail("stdout");
            has_news = 0;
            next_report = time + REPORT_SECONDS;
        }
        if (has_news) wake = next_report;
        if (up.first && up.first->arrives < wake) wake = up.first->arrives;
        if (down.first && down.first->arrives < wake) wake = down.first->arrives;
        long nanoseconds = wake > time ? (wake - time) * 1e9 : 0;
        struct timespec wait = {nanoseconds / 1000000000, nanoseconds % 1000000000};
        if (ppoll(devices, 2, &wait, NULL) < 0 && errno != EINTR) fail("ppoll");
    }
}
