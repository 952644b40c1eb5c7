package upstream

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
)

// Every leader of a stream reports the same time of creation, also after an update. Otherwise read
// hooks would take an election for a restore (internal/room/history/created.go).
func TestAStreamKeepsItsCreationTime(t *testing.T) {
	t.Parallel()
	js, err := jetstream.New(start(t, 3, "").connect(t, 0, "bus"))
	if err != nil {
		t.Fatal(err)
	}
	first := createReplicatedStream(t, js, jetstream.StreamConfig{Name: "ROOM"}).CachedInfo()
	update := first.Config
	update.MaxMsgs = 10
	cluster.WaitReady(t, time.Minute, "another leader", func() error {
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		s, err := js.UpdateStream(ctx, update)
		if err != nil {
			return err
		}
		now, err := s.Info(ctx)
		if err != nil {
			return err
		}
		if !now.Created.Equal(first.Created) {
			t.Fatalf("created at %s, and then at %s", first.Created, now.Created)
		}
		if leader := now.Cluster.Leader; leader == "" || leader == first.Cluster.Leader {
			_, _ = js.Conn().RequestWithContext(ctx, "$JS.API.STREAM.LEADER.STEPDOWN.ROOM", nil)
			return fmt.Errorf("%q leads", leader)
		}
		return nil
	})
}
