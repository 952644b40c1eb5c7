package accounts

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/tier"
)

// A mirror and a source behind a share have each message once after a restore, also those that came while the backup ran.
func TestSharedCopiesAmidABackup(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	const paddingBytes = 6 << 20
	s := startShareSite(t, allShares()...)
	s.createStreams(t)
	shop := s.enter(t, 1, "shop")
	s.publishAcknowledged(t, shop)
	// A backup whose output is not read waits in these objects: one comes before the copies in stats, and one after them.
	padding := make([]byte, paddingBytes)
	_, _ = rand.NewChaCha8([32]byte{}).Read(padding)
	for _, account := range []string{"other", "stats"} {
		store, err := s.enter(t, 1, account).CreateObjectStore(t.Context(), jetstream.ObjectStoreConfig{Bucket: "padding"})
		noError(t, err)
		_, err = store.PutBytes(t.Context(), "padding", padding)
		noError(t, err)
	}

	parts := []int64{1 << 20, paddingBytes * 4 / 3} // a backup holds messages as base64
	s.createThroughPipe(t, "piped.backup", parts, func() { s.publishAcknowledged(t, shop) })
	s.want(t, 0, s.read("verify", "piped.backup", s.opsSigner(t)...), "stream COPY: 6 messages", "stream MERGED: 6 messages", "stream ORDERS: 9 messages")

	s.loseAllDisks(t)
	s.want(t, 0, s.restore("piped.backup", s.opsSigner(t)...))
	s.publishOrders(t, s.enter(t, 1, "shop"), 1)
	stats := s.enter(t, 2, "stats")
	s.wantEachOrderOnce(t, stats, "COPY")
	s.wantEachOrderOnce(t, stats, "MERGED")
}

// A restored stream continues after a mirror in another account, even if the backup knows nothing of that share.
func TestRestoreContinuesAfterALaterShare(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	s := startShareSite(t, allShares()...)
	s.createStreams(t)
	shop := s.enter(t, 1, "shop")
	s.publishAcknowledged(t, shop)
	s.want(t, 0, s.create("early.backup", "--skip-account", "stats")) // the importing account records the share
	s.publishAcknowledged(t, shop)

	noError(t, shop.DeleteStream(t.Context(), "ORDERS"))
	s.want(t, 0, s.restore("early.backup", "--account", "shop", "--stream", "ORDERS"), "so it continues with 7")
	s.publishOrders(t, shop, 1)
	s.wantEachOrderOnce(t, s.enter(t, 2, "stats"), "COPY")
}

// publishAcknowledged stores three orders, and waits until the mirror and the source have acknowledged them.
func (s *shareSite) publishAcknowledged(t *testing.T, shop jetstream.JetStream) {
	t.Helper()
	s.publishOrders(t, shop, 3)
	for _, name := range []string{"mirror", "source"} {
		eventually(t, "the acknowledgements of consumer "+name, func(ctx context.Context) error {
			consumer, err := shop.PushConsumer(ctx, "ORDERS", name)
			if err == nil && consumer.CachedInfo().AckFloor.Stream != uint64(s.orders) {
				err = fmt.Errorf("they reach %d", consumer.CachedInfo().AckFloor.Stream)
			}
			return err
		})
	}
}

// wantEachOrderOnce waits until a stream ends with the last order, and then compares all of its messages.
func (s *shareSite) wantEachOrderOnce(t *testing.T, js jetstream.JetStream, name string) {
	t.Helper()
	var got, want []string
	for order := 1; order <= s.orders; order++ {
		want = append(want, strconv.Itoa(order))
	}
	eventually(t, "the last order in "+name, func(ctx context.Context) error {
		copied, err := js.Stream(ctx, name)
		if err != nil {
			return err
		}
		got = nil
		for seq := uint64(1); seq <= copied.CachedInfo().State.LastSeq; seq++ {
			m, err := copied.GetMsg(ctx, seq)
			if err == nil {
				got = append(got, string(m.Data))
			} else if !errors.Is(err, jetstream.ErrMsgNotFound) {
				return err
			}
		}
		if !slices.Contains(got, strconv.Itoa(s.orders)) {
			return fmt.Errorf("it has %v", got)
		}
		return nil
	})
	if !slices.Equal(got, want) {
		t.Errorf("%s has the orders %v, want %v", name, got, want)
	}
}
