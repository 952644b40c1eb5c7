package cmdutil

import (
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
)

// A hundred messages of an epoch whose key a member lacks cause one warning. Other alerts, and later ones, are still printed.
func TestRepeatedKeyAlertsArePrintedOnce(t *testing.T) {
	a, _, stderr := testApp()
	now := time.Date(2027, 1, 31, 12, 0, 0, 0, time.UTC)
	a.Clock = func() time.Time { return now }
	printAlert := newAlertPrinter(a)
	noKey := client.Alert{Room: "vault", Err: bus.E(bus.NotFound, "no key of epoch 1")}
	for range 100 {
		printAlert(noKey)
	}
	printAlert(client.Alert{Room: "vault", Err: bus.E(bus.Forbidden, "a forged message")})
	if got := stderr.String(); strings.Count(got, "epoch 1") != 1 || strings.Count(got, "forged") != 1 {
		t.Errorf("printed:\n%s", got)
	}
	now = now.Add(time.Minute)
	if printAlert(noKey); strings.Count(stderr.String(), "epoch 1") != 2 {
		t.Errorf("printed after a minute:\n%s", stderr)
	}
}
