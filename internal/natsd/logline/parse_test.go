package logline

import (
	"fmt"
	"strings"
	"testing"

	"unibus.internal/bus"
)

var (
	aliceKey = bus.UserKey{1}.NKey()
	bobKey   = bus.UserKey{2}.NKey()
)

// logLine formats a line about alice as nats-server does: the client's name becomes part of the format.
func logLine(clientName, format string, args ...any) string {
	prefix := fmt.Sprintf("[17] 2027/01/31 12:00:00.000001 [ERR] 192.0.2.7:4711 - cid:9 - %q - %q - ", clientName, "APP_shop/user:"+aliceKey)
	return fmt.Sprintf(prefix+format, args...)
}

func TestParseLine(t *testing.T) {
	const publish = "Publish Violation - Subject %q"
	bob := ` - "APP_shop/user:` + bobKey + `" - Publish Violation - Subject "x"`
	for _, c := range []struct{ line, want string }{
		{logLine("v1:go:job", publish, "orders.new"), "publish_violation orders.new  v1:go:job"},
		{logLine("job", "Publish Violation - Reply %q", "$JS.ACK.x"), "reply_violation $JS.ACK.x  job"},
		{logLine("job", `Subscription Violation - Subject "a.>", SID 1`), "subscribe_violation a.>  job"},
		{logLine("job", `Subscription Violation - Subject "a", Queue: "q", SID 1`), "subscribe_violation a q job"},
		{logLine("job", "Slow Consumer Detected: MaxPending of %d Exceeded", 64), "slow_consumer   job"},
		{logLine("job", "maximum subscriptions exceeded"), "subscription_limit   job"},
		{logLine("job", publish, "\x1b[2J"), "publish_violation \x1b[2J  job"},
		{logLine(bob, publish, "real"), "publish_violation real  " + bob},
	} {
		e, ok := Parse(c.line)
		got := fmt.Sprintf("%s %s %s %s", e.Kind, e.Subject, e.Queue, e.Client)
		if !ok || got != c.want || e.NKey != aliceKey || e.Account != "shop" || e.Address != "192.0.2.7:4711" {
			t.Errorf("%s\ngives %+v, want %q", c.line, e, c.want)
		}
	}
	const handshake = "[ERR] 192.0.2.9:4711 - cid:9 - TLS handshake error: remote error: tls: bad certificate"
	if e, _ := Parse("[17] 2027/01/31 12:00:00.000001 " + handshake); e.Kind != TLSFailure || e.Address != "192.0.2.9" {
		t.Errorf("a wrong CA gives %+v", e)
	}
	if e, _ := Parse(logLine(handshake, publish, "a")); e.Kind != Publish {
		t.Errorf("a client's name gives %+v", e)
	}
	// With a formatting verb in its name, a client gets its subject into the line unquoted.
	forged := logLine(strings.ReplaceAll(bob, `"`, "%[1]s"), publish, `"`)
	if e, _ := Parse(forged); e.NKey != aliceKey {
		t.Errorf("%s\nis ascribed to %s", forged, e.NKey)
	}
	if e, ok := Parse(`[17] 2027/01/31 12:00:00.000001 [INF] 192.0.2.8:6222 - rid:9 - Slow Consumer Detected: WriteDeadline`); ok {
		t.Errorf("a route gives %+v", e)
	}
}

func TestOverloadIsReadOnlyFromTheServer(t *testing.T) {
	const line = "[WRN] Dropping messages due to excessive stream ingest rate on 'APP_shop' > 'IT'S': IPQ len limit reached"
	if e, _ := Parse("[17] " + line); e.Kind != StreamOverload || e.Account != "shop" || e.Stream != "IT'S" {
		t.Errorf("%+v", e)
	}
	if e, _ := Parse(logLine(line, "maximum subscriptions exceeded")); e.Kind != SubscriptionLimit {
		t.Errorf("with that line as a client's name: %+v", e)
	}
}

// No client name or subject can make a line count for another user.
func FuzzParseLine(f *testing.F) {
	f.Add("job", "orders.new")
	f.Add(` - %[1]sBUS/user:`+bobKey+`%[1]s - Publish Violation - `, `"`)
	f.Fuzz(func(t *testing.T, clientName, subject string) {
		if strings.ContainsAny(subject, " \t\r\n") { // the protocol cannot carry these
			return
		}
		line := logLine(clientName, "Publish Violation - Subject %q", subject)
		if e, ok := Parse(line); ok && e.NKey != aliceKey {
			t.Errorf("%s\nis ascribed to %s", line, e.NKey)
		}
	})
}
