package upstream

import (
	"strings"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/tier"
)

// A stream stores any subject that fits into a control line of 64KB, which is the highest limit that unibus accepts without a
// warning.
func TestStreamKeepsTheLongestSubjectWhole(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	js := start(t, 1, "max_control_line: 64KB\n").js(0)
	stream, err := js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "S", Subjects: []string{"s.>"}})
	if err != nil {
		t.Fatal(err)
	}

	subject := "s." + strings.Repeat("x", 65_000)
	ack, err := js.Publish(t.Context(), subject, []byte("hello"))
	if err != nil {
		t.Fatal(err)
	}
	stored, err := stream.GetMsg(t.Context(), ack.Sequence)
	if err != nil {
		t.Fatal(err)
	}
	if stored.Subject != subject || string(stored.Data) != "hello" {
		t.Errorf("a subject of %d bytes was stored with %d, and with a payload of %d", len(subject), len(stored.Subject), len(stored.Data))
	}
}
