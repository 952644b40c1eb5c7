package gateway

import (
	"fmt"
	"strings"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	sdk "unibus.internal/bus/client"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// A stock client lists more subjects than one message holds.
func TestSubjectsComeInPages(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	const topics = 3600
	w := startWorld(t, cluster.Options{})
	w.addRoom(t, "many")
	room, prefix := w.OpenRoom(t, w.Admin, "many"), strings.Repeat(strings.Repeat("x", 60)+".", 4)
	var sent []*sdk.PublishFuture
	for i := range topics {
		sent = append(sent, room.PublishAsync(t.Context(), sdk.OutgoingMessage{Topic: fmt.Sprint(prefix, i), Data: []byte("v")}))
	}
	for _, future := range sent {
		must(future.Wait(t.Context()))(t)
	}
	stream := must(w.connect(t, 1, w.Admin).Stream(t.Context(), protocol.RoomStream("many")))(t)
	info := must(stream.Info(t.Context(), jetstream.WithSubjectFilter(">")))(t)
	if got := len(info.State.Subjects); got != topics {
		t.Errorf("%d of %d subjects are listed", got, topics)
	}
}
