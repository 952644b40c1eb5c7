package health

import (
	"testing"
	"time"
)

// A refused anonymous login counts only for the configuration that has refused it.
func TestRefusalProofEnds(t *testing.T) {
	at := time.Unix(1000, 0)
	proven := serverConfig{"A", 1}
	for _, c := range []struct {
		name            string
		proven, current serverConfig
		age             time.Duration
		want            bool
	}{
		{"no change", proven, proven, 59 * time.Minute, true},
		{"an hour", proven, proven, time.Hour, false},
		{"a reload", proven, serverConfig{"A", 2}, 0, false},
		{"a restart", proven, serverConfig{"B", 1}, 0, false},
		{"a monitor that falls silent", proven, serverConfig{}, 0, false},
		{"a monitor that stays silent", serverConfig{}, serverConfig{}, 0, false},
	} {
		if got := (anonymousRejection{c.proven, at}).isValidFor(c.current, at.Add(c.age)); got != c.want {
			t.Errorf("after %s: valid is %t", c.name, got)
		}
	}
}
