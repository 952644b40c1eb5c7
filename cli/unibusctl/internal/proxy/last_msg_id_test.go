package proxy

import (
	"fmt"
	"strings"
	"testing"
)

// withHeader returns an HPUB with one header. subjects is the subject, and perhaps a reply subject.
func withHeader(subjects, header string) string {
	block := "NATS/1.0\r\n" + header + "\r\n\r\n"
	return message(fmt.Sprint("HPUB ", subjects, " ", len(block)), block+"order")
}

const lastIDCondition = "Nats-Expected-Last-Msg-Id: 7"

func TestOtherHeadersAreForwarded(t *testing.T) {
	runScene(t, "with --replicas", func(s *scene) {
		program, node := s.connectRaised()
		for _, harmless := range []string{"Nats-Expected-Last-Sequence: 7", "Note: " + lastIDCondition, "Long: " + strings.Repeat("x", 20_000)} {
			program.send(withHeader("orders inbox", harmless))
			node.want(withHeader("orders inbox", harmless))
		}
		if strings.Contains(s.lines.String(), lastMsgIDHeader) {
			s.t.Errorf("the log has %q", s.lines.String())
		}

		inBody := message("HPUB orders inbox 12", "NATS/1.0\r\n\r\n\r\n"+lastIDCondition)
		program.send(inBody)
		node.want(inBody)
	})
}

func TestLastMsgIDIsRejected(t *testing.T) {
	runScene(t, "without any option", func(s *scene) {
		subscriptions := []string{"SUB > 1", "SUB inbox.* 2", "SUB once 3", "UNSUB 3 1"}
		program := s.connect(subscriptions...)
		node := s.lastLink()
		program.want("INFO")
		node.want(subscriptions...)

		// The error arrives as the response, also if the header is behind a long one. Later messages aren't affected.
		program.send(withHeader("orders inbox.a", "Long: "+strings.Repeat("x", 20_000)+"\r\n"+lastIDCondition), message("PUB next", "x"))
		program.want(message("MSG inbox.a 2", lastMsgIDRejection))
		node.want(message("PUB next", "x"))

		program.send(withHeader("orders once", lastIDCondition))
		program.want(message("MSG once 3", lastMsgIDRejection))
		node.want("UNSUB 3")

		program.send(withHeader("orders", lastIDCondition))
		program.want(`-ERR 'Permissions Violation for Publish to "orders" with ` + lastMsgIDHeader + ": " + lastMsgIDAdvice + "'")
		node.want()
	})
}

func TestSubscriptionTableFindsReplySubscription(t *testing.T) {
	for _, tc := range []struct {
		name          string
		lines         []string
		first, second bool // whether two lookups in a row find the subscription
	}{
		{"lasting", []string{"SUB inbox.* 1"}, true, true},
		{"queue group", []string{"SUB inbox.* workers 1"}, false, false},
		{"ended", []string{"SUB inbox.* 1", "UNSUB 1"}, false, false},
		{"one-shot", []string{"SUB inbox.* 1", "unsub 1 1"}, true, false},
		{"other limit", []string{"SUB inbox.* 1", "UNSUB 1 2"}, false, false},
		{"other ID", []string{"SUB inbox.* 1", "UNSUB 2 1"}, true, true},
		{"no arguments", []string{"SUB inbox.* 1", "SUB", "UNSUB"}, true, true},
	} {
		var table subscriptionTable
		for _, line := range tc.lines {
			table.track([]byte(line + "\r\n"))
		}

		_, first := table.takeForReply("inbox.a")
		_, second := table.takeForReply("inbox.a")
		if first != tc.first || second != tc.second {
			t.Errorf("%s: found %v and then %v, want %v and %v", tc.name, first, second, tc.first, tc.second)
		}
	}
}
