package accounts

import (
	"errors"
	"fmt"
	"path/filepath"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// A server without accounts, TLS or logins moves. Its program creates its streams at each start, with one replica, and gets
// nothing but the address of a proxy.
func TestPlainInstallationMoves(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	l := startLocal(t)
	conf := writeOldFile(t, t.TempDir(), "old.conf", fmt.Sprintf("jetstream {store_dir: %q}", t.TempDir()))
	old := external.StartPlainNATS(t, filepath.Join(l.bin, "nats-server"), conf)
	js := jetStreamOf(t, connectPatiently(t, old))
	runPlainProgram(t, js, 1)
	other := jetstream.StreamConfig{Name: "OTHER"}
	declareOther := func() {
		stream, err := js.CreateStream(t.Context(), other)
		noError(t, err)
		_, err = stream.CreateConsumer(t.Context(), jetstream.ConsumerConfig{Durable: "single", Replicas: 1})
		noError(t, err)
	}
	declareOther()

	from := " --from nats://" + old
	l.run(0, "migrate plan "+conf+from, "its own proxy", "demand TLS", "A stream with 1 replica gets three", "stream app/KV_settings", "Cannot move: 0")
	m := l.moveAccess(conf + from)
	l.run(0, "migrate copy app --yes"+from, "expect a downtime of about")
	var again struct {
		Elapsed  int `json:"elapsed_ms"`
		Downtime int `json:"expected_downtime_ms"`
	}
	if decode(t, l.run(0, "migrate copy app --json"+from, "unchanged"), &again); again.Downtime <= again.Elapsed {
		t.Errorf("a rehearsal that has copied nothing reports %+v", again)
	}
	l.run(1, "migrate copy app --final --keep-replicas settings"+from, "no stream settings", "KV_NAME")
	l.run(0, "migrate copy app --final --keep-replicas KV_settings,OBJ_files,ORDERS,FAST"+from)
	l.run(0, "migrate copy app --final --keep-replicas all"+from, "OTHER: it is active with 3 replicas already")
	l.run(0, "migrate check app"+from, "no other difference")

	login := []string{
		"--account", "app", "--token-file", filepath.Join(m.files, "tokens", "app.token"),
		"--nats-url", cluster.Loopback(l.portBase), "--ca", filepath.Join(l.dir, "pki", "client-ca.crt"),
	}
	js = jetStreamOf(t, team.StartProxy(t, login...).Connect())
	runPlainProgram(t, js, 2)
	if _, err := js.CreateStream(t.Context(), other); !errors.Is(err, jetstream.ErrStreamNameAlreadyInUse) {
		t.Errorf("a stream that has not kept its replicas: %v", err)
	}

	js = jetStreamOf(t, team.StartProxy(t, append(login, "--replicas", "3")...).Connect())
	runPlainProgram(t, js, 3)
	declareOther()
}

// runPlainProgram stores two orders and takes one, so that its nth run gets order n.
func runPlainProgram(t *testing.T, js jetstream.JetStream, run uint64) {
	ctx := t.Context()
	settings, err := js.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "settings"})
	noError(t, err)
	_, err = settings.Update(ctx, "runs", nil, run-1)
	noError(t, err)
	_, err = js.CreateObjectStore(ctx, jetstream.ObjectStoreConfig{Bucket: "files"})
	noError(t, err)
	_, err = js.CreateStream(ctx, jetstream.StreamConfig{Name: "FAST", PersistMode: jetstream.AsyncPersistMode})
	noError(t, err)
	orders, err := js.CreateStream(ctx, jetstream.StreamConfig{Name: "ORDERS"})
	noError(t, err)
	billing, err := orders.CreateConsumer(ctx, jetstream.ConsumerConfig{Durable: "billing", Replicas: 1})
	noError(t, err)
	for _, order := range []uint64{2*run - 1, 2 * run} {
		_, err = js.Publish(ctx, "ORDERS", fmt.Append(nil, order))
		noError(t, err)
	}
	order, err := billing.Next()
	noError(t, err)
	noError(t, order.DoubleAck(ctx))
	if string(order.Data()) != fmt.Sprint(run) {
		t.Errorf("run %d gets order %s", run, order.Data())
	}
}
