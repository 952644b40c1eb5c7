package messaging

import (
	"context"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/control/record"
)

// Two new members in a row are both looked up, while many unknown senders cause only a few requests.
func TestLookupLimiter(t *testing.T) {
	var s lookupLimiter
	began := time.Now()
	due := func(who byte, after time.Duration) bool {
		return s.allow(bus.UserKey{who}, began.Add(after), time.Minute)
	}
	if !due(1, 0) || !due(2, time.Second) {
		t.Error("nobody asks for a newcomer")
	}
	requests := 0
	for who := range byte(100) {
		if due(who, 2*time.Second) {
			requests++
		}
	}
	if requests != 6 {
		t.Errorf("%d more requests within the pause, want 6", requests)
	}
	if !due(1, time.Minute) || due(2, time.Minute) {
		t.Error("the pause is not that of each sender")
	}
}

// A command gets the sender's handle even if the lookup must wait for a failover. If the lookup
// fails, it gets the key, with a warning.
func TestSenderNameOutlastsAnOutage(t *testing.T) {
	key, down := record.RandomPublicKey(), bus.E(bus.Unavailable, "no node answers")
	for _, c := range []struct {
		outage, limit        time.Duration
		known, want, warning string
	}{
		{20 * time.Second, 25 * time.Second, "web-1", "web-1", ""},
		{time.Hour, 30 * time.Second, "web-1", key.NKey(), "no node answers"},
		{0, 0, "", key.NKey(), "no longer a member of the room"},
	} {
		synctest.Test(t, func(t *testing.T) {
			var stderr strings.Builder
			s, began := &Session{Console: &term.Console{Err: term.NewScreen(&stderr)}}, time.Now()
			got := s.senderName(t.Context(), key, func(context.Context, bus.UserKey) (string, error) {
				if time.Since(began) < c.outage {
					return "", down
				}
				return c.known, nil
			})
			if got != c.want || time.Since(began) > c.limit {
				t.Errorf("%s after %s, want %s", got, time.Since(began), c.want)
			}
			if !strings.Contains(stderr.String(), c.warning) || (stderr.Len() == 0) != (c.warning == "") {
				t.Errorf("the warning is %q, want %q", &stderr, c.warning)
			}
		})
	}
}

// A search finds an alert by all that alert list shows of it, and not by the syntax of its document.
func TestFilterFindsAlertsByTheirDetails(t *testing.T) {
	body := `{"groupKey":"g","alerts":[{"status":"firing","labels":{"alertname":"Crash","pod":"api-1"},"generatorURL":"https://graphs.example.org",` +
		`"annotations":{"summary":"It crashes","description":"Five r\u00e9starts"}}]}`
	const text = "FIRING Crash: It crashes\n"
	m := client.Message{Topic: "am", Data: []byte(text + body), Header: nats.Header{bus.OriginalHeader: {strconv.Itoa(len(text))}}}
	for words, want := range map[string]bool{
		"RÉSTARTS": true, "firing five": true, "pod=api-1": true, "graphs.example": true, "five six": false, "annotations": false,
	} {
		if got := (Filter{Words: words}).Matches(m, bus.MemberInfo{}); got != want {
			t.Errorf("%q matches: %t", words, got)
		}
	}
}
