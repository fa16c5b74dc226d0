/* Links with a delay, a rate, losses and late packets, for kernels without netem.
 *
 * The relay creates the devices tun0 to tun3, and passes IPv4 packets between them. Host N has the
 * address x.x.x.N+1. Each line of the standard input sets one direction of a link:
 *
 *     FROM TO DELAY_MS MBIT QUEUE_MS LOSS_PERCENT LATE_PERCENT LATE_MS
 *
 * The line `FROM TO` changes nothing. The answer to each line has the counters of that direction,
 * as JSON. The relay ends with its input. Not here: addresses and routes (`links.py`).
 */
#define _GNU_SOURCE
#include <fcntl.h>
#include <linux/if_tun.h>
#include <net/if.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <time.h>
#include <unistd.h>

enum { HOSTS = 4, MTU = 1500, IP_HEADER_BYTES = 20, HELD_MAX = 4096, READS_MAX = 16 };

typedef struct {
    double due_ms;
    long number, size;
    unsigned char bytes[MTU];
} Packet;

/* A ring of packets, in the order in which they are due. */
typedef struct {
    long first, end;
    Packet packets[HELD_MAX];
} Queue;

typedef struct {
    double delay_ms, mbit, queue_ms, loss_percent, late_percent, late_ms;
    /* When the link has sent all that it has accepted. */
    double free_at_ms;
    long packets, bytes, lost, overflowed, overtaken, newest_delivered;
    Queue punctual, late;
} Link;

static Link links[HOSTS][HOSTS];
/* The devices, and then the standard input. */
static struct pollfd sources[HOSTS + 1];

[[noreturn]] static void fail(const char *what) {
    perror(what);
    exit(1);
}

static double now_ms() {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec * 1e3 + time.tv_nsec / 1e6;
}

static bool happens(double percent) { return drand48() * 100 < percent; }

static void send_over(Link *link, Packet *packet) {
    double now = now_ms();
    Queue *queue = happens(link->late_percent) ? &link->late : &link->punctual;
    packet->number = ++link->packets;
    if (link->free_at_ms < now) link->free_at_ms = now;
    if (happens(link->loss_percent)) {
        link->lost++;
    } else if (link->free_at_ms - now > link->queue_ms || queue->end - queue->first == HELD_MAX) {
        link->overflowed++;
    } else {
        link->free_at_ms += packet->size * 8e-3 / link->mbit;
        packet->due_ms = link->free_at_ms + link->delay_ms;
        if (queue == &link->late) packet->due_ms += link->late_ms;
        queue->packets[queue->end++ % HELD_MAX] = *packet;
    }
}

static void receive_from(int from) {
    Packet packet;
    for (int count = 0; count < READS_MAX; count++) {
        packet.size = read(sources[from].fd, packet.bytes, MTU);
        if (packet.size < IP_HEADER_BYTES) return;
        unsigned to = packet.bytes[IP_HEADER_BYTES - 1] - 1;
        bool is_ipv4 = packet.bytes[0] >> 4 == 4;
        if (is_ipv4 && to < HOSTS && links[from][to].mbit > 0) send_over(&links[from][to], &packet);
    }
}

static double due_ms(Queue *queue) {
    return queue->first == queue->end ? 1e300 : queue->packets[queue->first % HELD_MAX].due_ms;
}

/* Delivers the packets that are due at `now`. Returns when the next one is. */
static double deliver(Link *link, int to, double now) {
    for (;;) {
        Queue *queue = due_ms(&link->late) < due_ms(&link->punctual) ? &link->late : &link->punctual;
        if (due_ms(queue) > now) return due_ms(queue);
        Packet *packet = &queue->packets[queue->first++ % HELD_MAX];
        if (write(sources[to].fd, packet->bytes, packet->size) < 0) continue;
        link->bytes += packet->size;
        if (packet->number < link->newest_delivered) link->overtaken++;
        else link->newest_delivered = packet->number;
    }
}

static void obey(const char *line) {
    unsigned from, to;
    int used;
    if (sscanf(line, "%u %u%n", &from, &to, &used) != 2 || from >= HOSTS || to >= HOSTS) fail(line);
    Link *link = &links[from][to];
    int count = sscanf(line + used, "%lf %lf %lf %lf %lf %lf", &link->delay_ms, &link->mbit,
                       &link->queue_ms, &link->loss_percent, &link->late_percent, &link->late_ms);
    if (count != EOF && count != 6) fail(line);
    printf("{\"packets\": %ld, \"bytes\": %ld, \"lost\": %ld, \"overflowed\": %ld, \"overtaken\": %ld}\n",
           link->packets, link->bytes, link->lost, link->overflowed, link->overtaken);
    fflush(stdout);
}

int main() {
    for (int host = 0; host < HOSTS; host++) {
        struct ifreq request = {.ifr_flags = IFF_TUN | IFF_NO_PI};
        snprintf(request.ifr_name, IFNAMSIZ, "tun%d", host);
        sources[host] = (struct pollfd){open("/dev/net/tun", O_RDWR | O_NONBLOCK), POLLIN, 0};
        if (ioctl(sources[host].fd, TUNSETIFF, &request)) fail("/dev/net/tun");
    }
    sources[HOSTS] = (struct pollfd){STDIN_FILENO, POLLIN, 0};
    setbuf(stdin, nullptr);
    for (;;) {
        double now = now_ms(), next = now + 500;
        for (int from = 0; from < HOSTS; from++) {
            for (int to = 0; to < HOSTS; to++) {
                double due = deliver(&links[from][to], to, now);
                if (due < next) next = due;
            }
        }
        ppoll(sources, HOSTS + 1, &(struct timespec){0, (next - now) * 1e6}, nullptr);
        for (int host = 0; host < HOSTS; host++) {
            if (sources[host].revents & POLLERR) fail("a device is gone");
            if (sources[host].revents) receive_from(host);
        }
        if (!sources[HOSTS].revents) continue;
        char line[200];
        if (!fgets(line, sizeof line, stdin)) return 0;
        obey(line);
    }
}
