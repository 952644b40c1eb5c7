package serverlog

import "testing"

func TestUnrelatedOutageIsNotBlamedOnSettings(t *testing.T) {
	const prefix = "[17] 2027/01/31 12:00:00.000001 "
	for line, want := range map[string]bool{
		`2027/01/31 12:00:00 error connecting to syslog: "dial unix"`: true,
		prefix + "[FTL] Can't start monitoring: address in use":       true,
		`nats-server: common.conf:1:1: unknown field "x"`:             true,
		prefix + "[FTL] Can't start JetStream: read-only file system": false,
		prefix + "[ERR] Error trying to connect to route":             false,
		"unibus-nats.service: Control process exited, code=exited":    false,

		"panic: runtime error": false,

		logLine("[FTL] name", "maximum subscriptions exceeded"): false,
	} {
		if got := BlamesSettings([]string{line}); got != want {
			t.Errorf("%s: got %v, want %v", line, got, want)
		}
	}
}
