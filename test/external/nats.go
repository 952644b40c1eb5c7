package external

import (
	"errors"
	"strconv"
	"strings"
	"testing"
	"time"

	"unibus.internal/test/cluster"
)

// OldNATS returns the path of nats-server 2.9.10, which Debian 12 has. It builds that version, unless bin/tools or PATH has it as
// nats-server-2.9.
func OldNATS(t testing.TB) string {
	t.Helper()
	if path := findProgram("nats-server-2.9"); path != "" {
		return path
	}
	return cluster.OldServer(t, "v2.9.10")
}

// StartPlainNATS runs a nats-server with a configuration on a free port until the test ends, and returns its address.
func StartPlainNATS(t testing.TB, server, conf string, flags ...string) string {
	t.Helper()
	port := cluster.ReservePorts(t)
	log := Start(t, server, append(flags, "--config", conf, "--addr", "127.0.0.1", "--port", strconv.Itoa(port))...)
	cluster.WaitReady(t, time.Minute, "the plain nats-server", func() error {
		if lines := cluster.Tail(log, 40); !strings.Contains(lines, "Server is ready") {
			return errors.New(lines)
		}
		return nil
	})
	return cluster.Loopback(port)
}
