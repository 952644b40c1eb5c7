package programs

import (
	"encoding/json"
	"errors"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// Any replica answers the reads of a bucket, so they can miss the reader's own write. Both remedies of the manual work: a read from
// the leader has that write, and an update from a stale revision is refused.
func TestRemediesForStaleBucketReads(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	const readsPerNode = 100
	ctx := t.Context()
	a := startAccount(t)
	_, err := a.jetStream().CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "settings", Replicas: 3})
	a.must(err)

	for _, node := range a.Nodes() {
		nc := a.connect(node)
		js, err := jetstream.New(nc, jetstream.WithDefaultTimeout(cluster.Patience))
		a.must(err)
		bucket, err := js.KeyValue(ctx, "settings")
		a.must(err)
		first, err := bucket.PutString(ctx, "colour", "red")
		a.must(err)
		a.waitForReplicas("KV_settings")

		stale := 0
		for range readsPerNode {
			written, err := bucket.PutString(ctx, "colour", "green")
			a.must(err)
			read, err := bucket.Get(ctx, "colour")
			a.must(err)
			if read.Revision() != written {
				stale++
			}
			if got := a.readRevisionFromLeader(nc); got != written {
				t.Fatalf("the leader has returned revision %d after the write of %d", got, written)
			}
		}
		t.Logf("%d of %d ordinary reads at %s were stale", stale, readsPerNode, a.Node(node))
		if _, err := bucket.Update(ctx, "colour", nil, first); !errors.Is(err, jetstream.ErrKeyRevisionMismatch) {
			t.Errorf("an update from a stale revision has returned %v, want a mismatch", err)
		}
	}
}

// readRevisionFromLeader sends the request of docs/programs/differences.md.
func (a *account) readRevisionFromLeader(nc *nats.Conn) uint64 {
	a.t.Helper()
	response, err := nc.Request("$JS.API.STREAM.MSG.GET.KV_settings", []byte(`{"last_by_subj":"$KV.settings.colour"}`), cluster.Patience)
	a.must(err)
	var found struct{ Message struct{ Seq uint64 } }
	a.must(json.Unmarshal(response.Data, &found))
	return found.Message.Seq
}
