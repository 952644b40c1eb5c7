package nodes

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
)

// A server that refuses a key runs, so its refusal says nothing about a quorum.
func TestRefusedKeyIsNotReportedAsNoQuorum(t *testing.T) {
	down := errors.New("connection refused")
	for want, causes := range map[string]map[string]error{
		"cannot log in to NATS, because the servers refuse the key: ": {"n1": down, "n2": nats.ErrAuthorization},
		"no quorum: ": {"n1": down, "n2": down},
	} {
		reach := Reach{CA: "unused.crt", NATS: []string{"n1", "n2"}}
		_, err := reach.dialFirst(t.Context(), func(url string, _ time.Duration) (*nats.Conn, error) {
			return nil, bus.E(bus.Unavailable, "cannot reach %s: %w", url, causes[url])
		})
		if bus.CodeOf(err) != bus.Unavailable || !strings.HasPrefix(err.Error(), want) {
			t.Errorf("%v, want %q", err, want)
		}
	}
}
