package health

import (
	"context"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
)

// A slow server stays in service for a minute. A timeout proves nothing, and a bad response counts at once.
func TestSlowServerKeepsItsProofOfPermissions(t *testing.T) {
	confined := &nats.Msg{Data: []byte(`{"data":{"account":"CTRL","permissions":{"publish":{"allow":["a"]},"subscribe":{"allow":["a"]}}}}`)}
	unlimited := &nats.Msg{Data: []byte(`{"data":{"account":"CTRL"}}`)}
	late := context.DeadlineExceeded
	var proof permissionsCheck
	for _, step := range []struct {
		second   int64
		server   string
		response *nats.Msg
		err      error
		want     bool
	}{
		{0, "", nil, late, false},
		{10, "A", confined, nil, true},
		{69, "A", nil, late, true},
		{70, "A", nil, late, false},
		{80, "A", confined, nil, true},
		{81, "B", nil, late, false},
		{82, "B", confined, nil, true},
		{83, "B", unlimited, nil, false},
		{84, "B", nil, late, false},
		{85, "B", confined, nil, true},
		{86, "B", nil, nats.ErrNoResponders, false},
	} {
		if got := proof.update(step.server, time.Unix(step.second, 0), step.response, step.err); got != step.want {
			t.Errorf("second %d: got %v", step.second, got)
		}
	}
}
