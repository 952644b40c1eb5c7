package upstream

import (
	"strings"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/tier"
)

// A stream stores the length of a subject in 16 bits, and doesn't check that it fits. Only max_control_line keeps a longer
// one out, which is why unibus doesn't raise that limit, and warns about a value above 64KB.
func TestStreamCorruptsAVeryLongSubject(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	js := start(t, 1, "max_control_line: 128KB\n").js(0)
	stream, err := js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "S", Subjects: []string{"s.>"}})
	if err != nil {
		t.Fatal(err)
	}

	for length, wantIntact := range map[int]bool{65_535: true, 70_000: false} {
		subject := "s." + strings.Repeat("x", length-len("s."))
		ack, err := js.Publish(t.Context(), subject, []byte("hello"))
		if err != nil {
			t.Fatalf("a subject of %d bytes is rejected: %v", length, err)
		}
		stored, err := stream.GetMsg(t.Context(), ack.Sequence)
		if err != nil {
			t.Fatal(err)
		}

		if isIntact := stored.Subject == subject && string(stored.Data) == "hello"; isIntact != wantIntact {
			t.Errorf("a subject of %d bytes was stored with %d, and with a payload of %d", length, len(stored.Subject), len(stored.Data))
		}
	}
}
