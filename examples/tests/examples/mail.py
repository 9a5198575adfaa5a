"""Checks the example `mail` with smtplib and poplib. mail.rs runs this script.

Usage: mail.py CHECK SMTP_PORT POP3_PORT [ARGUMENT...]
"""

import email
import poplib
import smtplib
import socket
import sys
import time
from concurrent.futures import ThreadPoolExecutor

HOST, TIMEOUT = "127.0.0.1", 300
SMTP_PORT, POP3_PORT = int(sys.argv[2]), int(sys.argv[3])
SENDER, ALICE, BOB = "carol@example.org", "alice@localhost", "bob@localhost"

ALL_BYTES = bytes(byte for byte in range(256) if byte not in b"\r\n")
DOTS_AND_8_BITS = b".first\r\n\r\n.\r\n..\r\n" + ALL_BYTES + b"\r\n." + b"x" * 997 + b"\r\n.\r\n"
LARGEST = (b"x" * 998 + b"\r\n") * 64


def smtp(port=SMTP_PORT):
    return smtplib.SMTP(HOST, port, "client", TIMEOUT)


def try_log_in(user, password="secret", port=POP3_PORT):
    pop = poplib.POP3(HOST, port, TIMEOUT)
    pop.user(user)
    pop.pass_(password)
    return pop


def log_in(user, password="secret", port=POP3_PORT, retry_after=("[SYS/TEMP]", "[IN-USE]")):
    """Logs in. Tries again if the machine is slow, or an earlier session still has the lock."""
    deadline = time.monotonic() + TIMEOUT
    while True:
        try:
            return try_log_in(user, password, port)
        except poplib.error_proto as error:
            if not any(code in str(error) for code in retry_after) or time.monotonic() > deadline:
                raise


def drain(pop):
    """Returns and deletes all messages, and quits."""
    numbers = range(1, pop.stat()[0] + 1)
    messages = [b"".join(line + b"\r\n" for line in pop.retr(number)[1]) for number in numbers]
    assert pop.list()[1] == [b"%d %d" % (number, len(messages[number - 1])) for number in numbers]
    assert len({line.split()[1] for line in pop.uidl()[1]}) == len(messages)
    for number in numbers:
        pop.dele(number)
    pop.quit()
    return messages


def expect(reply, code, text):
    assert reply[0] == code and text.encode() in reply[1], (reply, code, text)


def refused(text, call, *arguments):
    try:
        reply = call(*arguments)
    except (poplib.error_proto, smtplib.SMTPException) as error:
        assert text in str(error), error
    else:
        raise AssertionError(f"expected {text}, got {reply}")


def refusals():
    with smtp() as client:
        expect(client.mail(SENDER), 503, "EHLO first")
        client.ehlo()
        assert client.esmtp_features["size"] == str(len(LARGEST))
        expect(client.rcpt(BOB), 503, "MAIL first")
        expect(client.docmd("DANCE"), 500, "unknown command")
        expect(client.docmd("STARTTLS"), 502, "not supported")
        expect(client.docmd("MAIL TO:<>"), 501, "MAIL FROM:")
        expect(client.docmd("NOOP", "x" * 100_000), 500, "at most 1000 bytes")
        expect(client.mail(SENDER, ["SIZE=64001"]), 552, "at most 64000 bytes")
        expect(client.mail(SENDER), 250, "ok")
        expect(client.mail(SENDER), 503, "RSET")
        expect(client.rcpt("nobody@localhost"), 550, "no such user")
        expect(client.rcpt("bob@example.org"), 550, "relaying denied")
        expect(client.docmd("DATA"), 503, "RCPT first")
        assert [client.rcpt(BOB)[0] for _ in range(101)] == [250] * 100 + [452]
        client.rset()
        for message, code, text in [
            (LARGEST + b"\r\n", 552, "at most 64000 bytes"),
            (b"x" * 999 + b"\r\n", 500, "at most 1000 bytes"),
            (b"x" * 2999 + b"\r\n", 500, "at most 1000 bytes"),
            (b"a\rb\r\n", 554, "CRLF"),
            (b"a\n.\r\nQUIT\r\n", 554, "CRLF"),
        ]:
            client.mail(SENDER)
            client.rcpt(BOB)
            expect(client.docmd("DATA"), 354, "end with")
            client.send(message + b".\r\n")
            expect(client.getreply(), code, text)
        # A message without its final dot is not delivered.
        client.mail(SENDER)
        client.rcpt(BOB)
        client.docmd("DATA")
        client.send(b"unfinished\r\n")
        client.close()

    pop = poplib.POP3(HOST, POP3_PORT, TIMEOUT)
    assert "UIDL" in pop.capa()
    refused("USER and PASS first", pop.stat)
    refused("at most 1000 bytes", pop.user, "x" * 5000)
    refused("wrong user or password", try_log_in, "bob", "guess")
    refused("wrong user or password", try_log_in, "nobody")
    # A web page must not be able to send commands in the body of a POST.
    for port in SMTP_PORT, POP3_PORT:
        with socket.create_connection((HOST, port), TIMEOUT) as browser, browser.makefile("rb") as replies:
            replies.readline()
            browser.sendall(b"POST / HTTP/1.1\r\n")
            assert b"not a web server" in replies.readline()
            assert replies.readline() == b""
    connections = [smtp() for _ in range(90)]
    refused("too many connections", lambda: [smtp() for _ in range(11)])
    for connection in connections:
        connection.quit()


def before_restart():
    refusals()
    with smtp() as client:
        client.sendmail(SENDER, [ALICE, BOB, "Bob@LOCALHOST"], DOTS_AND_8_BITS, ["BODY=8BITMIME"])
        client.sendmail("", [BOB], LARGEST)


def after_restart():
    refused("wrong user or password", try_log_in, "alice")
    assert drain(log_in("alice", "new secret")) == [DOTS_AND_8_BITS]
    pop = log_in("bob")
    pop.dele(1)
    assert pop.stat() == (1, len(LARGEST))
    for number in [0, 1, 3, "x"]:
        refused("no such message", pop.retr, number)
    pop.close()
    # The session has ended without QUIT, so it has deleted nothing.
    pop = log_in("bob")
    pop.dele(2)
    pop.rset()
    assert drain(pop) == [DOTS_AND_8_BITS, LARGEST]


def idle():
    with socket.create_connection((HOST, SMTP_PORT), TIMEOUT) as connection:
        assert b"\r\n421 idle for too long" in connection.makefile("rb").read()


def two_servers(other_smtp_port, other_pop3_port):
    """Sends through two servers, and fetches mail meanwhile. mail.rs kills a replica after the line `flowing`."""

    def send(sender):
        messages = [b"Subject: %d of sender %d\r\n" % (number, sender) for number in range(8)]
        with smtp([SMTP_PORT, other_smtp_port][sender % 2]) as client:
            for number, message in enumerate(messages):
                if (sender, number) == (0, 2):
                    print("flowing", flush=True)
                    sys.stdin.read()
                assert client.sendmail(SENDER, [ALICE, BOB], message) == {}
        return messages

    with ThreadPoolExecutor(4) as pool:
        batches = pool.map(send, range(4))
        early = drain(log_in("alice"))
        sent = sorted(message for batch in batches for message in batch)
    assert sorted(early + drain(log_in("alice"))) == sent
    pop = log_in("bob")
    refused("[IN-USE]", log_in, "bob", "secret", other_pop3_port, ["[SYS/TEMP]"])
    assert sorted(drain(pop)) == sent


def count(expected):
    """Checks that bob has each message of smtp-source exactly once."""
    began = time.monotonic()
    ids = [email.message_from_bytes(message)["Message-Id"] for message in drain(log_in("bob"))]
    print(f"fetched and deleted {len(ids)} messages with {len(set(ids))} ids in {time.monotonic() - began:.1f} s")
    assert len(ids) == len(set(ids)) == expected


globals()[sys.argv[1]](*map(int, sys.argv[4:]))
