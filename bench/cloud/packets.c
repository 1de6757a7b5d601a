// Speaks netlink directly, because the three messages that are needed do not justify a library.
#define _GNU_SOURCE
#include "packets.h"

#include <arpa/inet.h>
#include <err.h>
#include <errno.h>
#include <linux/netfilter.h>
#include <linux/netfilter/nfnetlink_queue.h>
#include <linux/netlink.h>
#include <string.h>
#include <sys/socket.h>

#define MESSAGE_BYTES_MAX 512
#define MESSAGES_PER_READ 64
// The kernel drops a packet if its message does not fit, and accounts about 1 KiB for each.
#define SOCKET_BUFFER_BYTES (LINE_LENGTH_MAX * 1024)
#define ATTRIBUTES_OFFSET NLMSG_SPACE(sizeof(struct nfgenmsg))

union message {
    struct nlmsghdr header;
    char bytes[MESSAGE_BYTES_MAX];
};

// The zeroes after the header address queue 0.
static union message request(uint16_t type) {
    union message message = {.bytes = {0}};
    message.header.nlmsg_len = ATTRIBUTES_OFFSET;
    message.header.nlmsg_type = NFNL_SUBSYS_QUEUE << 8 | type;
    message.header.nlmsg_flags = NLM_F_REQUEST;
    return message;
}

static void add_attribute(union message *message, uint16_t type, const void *value, uint16_t size) {
    struct nlattr attribute = {.nla_len = NLA_HDRLEN + size, .nla_type = type};
    char *end = message->bytes + message->header.nlmsg_len;
    memcpy(end, &attribute, sizeof attribute);
    memcpy(end + NLA_HDRLEN, value, size);
    message->header.nlmsg_len += NLA_ALIGN(attribute.nla_len);
}

static void submit(int queue, const union message *message) {
    if (send(queue, message, message->header.nlmsg_len, 0) < 0) {
        err(1, "write to the packet queue");
    }
}

int packets_open(void) {
    int queue = socket(AF_NETLINK, SOCK_RAW | SOCK_CLOEXEC, NETLINK_NETFILTER);
    int buffer_bytes = SOCKET_BUFFER_BYTES;
    if (queue < 0 || setsockopt(queue, SOL_SOCKET, SO_RCVBUFFORCE, &buffer_bytes, sizeof buffer_bytes) < 0) {
        err(1, "open a netfilter socket");
    }

    // The contents stay in the kernel, and large packets are not split, so the cost does not depend on the bytes sent.
    struct nfqnl_msg_config_cmd command = {.command = NFQNL_CFG_CMD_BIND};
    struct nfqnl_msg_config_params copy = {.copy_mode = NFQNL_COPY_META};
    uint32_t unsplit = htonl(NFQA_CFG_F_GSO);
    uint32_t length_max = htonl(LINE_LENGTH_MAX);
    union message message = request(NFQNL_MSG_CONFIG);
    message.header.nlmsg_flags |= NLM_F_ACK;
    add_attribute(&message, NFQA_CFG_CMD, &command, sizeof command);
    add_attribute(&message, NFQA_CFG_PARAMS, &copy, sizeof copy);
    add_attribute(&message, NFQA_CFG_FLAGS, &unsplit, sizeof unsplit);
    add_attribute(&message, NFQA_CFG_MASK, &unsplit, sizeof unsplit);
    add_attribute(&message, NFQA_CFG_QUEUE_MAXLEN, &length_max, sizeof length_max);
    submit(queue, &message);

    if (recv(queue, &message, sizeof message, 0) < 0) {
        err(1, "read from the packet queue");
    }
    const struct nlmsgerr *result = NLMSG_DATA(&message.header);
    if (result->error != 0) {
        errno = -result->error;
        err(1, "bind the packet queue (the kernel needs CONFIG_NETFILTER_NETLINK_QUEUE)");
    }
    return queue;
}

static uint32_t packet_id(const union message *message) {
    struct nlattr attribute;
    for (size_t offset = ATTRIBUTES_OFFSET; offset < message->header.nlmsg_len; offset += NLA_ALIGN(attribute.nla_len)) {
        memcpy(&attribute, message->bytes + offset, sizeof attribute);
        if ((attribute.nla_type & NLA_TYPE_MASK) == NFQA_PACKET_HDR) {
            struct nfqnl_msg_packet_hdr packet;
            memcpy(&packet, message->bytes + offset + NLA_HDRLEN, sizeof packet);
            return ntohl(packet.packet_id);
        }
    }
    errx(1, "the kernel reported a packet without an id");
}

void packets_collect(int queue, struct line *line, int64_t now_ns) {
    static union message messages[MESSAGES_PER_READ];
    static struct iovec buffers[MESSAGES_PER_READ];
    static struct mmsghdr reads[MESSAGES_PER_READ];
    for (int index = 0; index < MESSAGES_PER_READ; index++) {
        buffers[index] = (struct iovec){.iov_base = &messages[index], .iov_len = sizeof messages[index]};
        reads[index].msg_hdr = (struct msghdr){.msg_iov = &buffers[index], .msg_iovlen = 1};
    }

    // Lost packets would falsify the measurement, so an overflow of the socket is fatal too.
    int count = recvmmsg(queue, reads, MESSAGES_PER_READ, MSG_DONTWAIT, NULL);
    if (count < 0 && errno != EAGAIN) {
        err(1, "read from the packet queue");
    }

    for (int index = 0; index < count; index++) {
        if (messages[index].header.nlmsg_type != (NFNL_SUBSYS_QUEUE << 8 | NFQNL_MSG_PACKET)) {
            continue;
        }
        if (line_is_full(line)) {
            errx(1, "more than %u packets are in flight", LINE_LENGTH_MAX);
        }
        line_push(line, packet_id(&messages[index]), now_ns);
    }
}

void packets_release(int queue, struct line *line, int64_t now_ns) {
    uint64_t last;
    if (!line_pop(line, now_ns, &last)) {
        return;
    }
    // One verdict covers all packets up to an id, so only the last one that is due matters.
    while (line_pop(line, now_ns, &last)) {
    }

    struct nfqnl_msg_verdict_hdr verdict = {.verdict = htonl(NF_ACCEPT), .id = htonl(last)};
    union message message = request(NFQNL_MSG_VERDICT_BATCH);
    add_attribute(&message, NFQA_VERDICT_HDR, &verdict, sizeof verdict);
    submit(queue, &message);
}
