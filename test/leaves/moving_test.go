package leaves

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/tier"
)

const (
	oldJetStream = "jetstream { store_dir: data }\n"
	oldConf      = oldJetStream + `accounts {
  SHOP {
    jetstream: enabled
    users: [{user: billing, password: secret}, {user: web, password: other}]
  }
}
`
	hubMappings = `mappings { "$JS.API.>": "$JS.hub.API.>", "$KV.>": "$JS.hub.API.$KV.>" }`
)

// The recipe "Move one program at a time" works, and each order is stored and delivered once.
func TestMoveOneProgramAtATime(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	t.Run("from today's server", func(t *testing.T) { testMove(t, filepath.Join(cluster.Binaries(t), "nats-server")) })
	t.Run("from 2.9", func(t *testing.T) { testMove(t, external.OldNATS(t)) })
}

func testMove(t *testing.T, server string) {
	w := start(t, cluster.Options{Long: true})
	old := startOldServer(t, server)
	billing := old.connect()
	orders := createStream(t, billing, jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders.>"}})
	_, err := orders.CreateConsumer(t.Context(), jetstream.ConsumerConfig{Durable: "billing"})
	must(t, err)
	_, err = billing.CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: "prices"})
	must(t, err)
	putPrice(t, billing, 1)
	publishOrder(t, billing, 1)
	takeOrder(t, billing, 1)
	plan, tokens := filepath.Join(old.dir, "move"), filepath.Join(old.dir, "tokens")
	w.Want(0, fmt.Sprintf("migrate plan %s/nats-server.conf --out %s", old.dir, plan))
	w.Want(0, fmt.Sprintf("apply %s/access.yaml --yes", plan))
	w.Want(0, fmt.Sprintf("migrate tokens %s/access.yaml --out %s", plan, tokens))

	// Link the old server.
	link := w.siteDir("old", "--expires never")
	for _, name := range []string{"link.conf", "ca.crt"} {
		must(t, os.Rename(filepath.Join(link, name), filepath.Join(old.dir, name)))
	}
	external.EditSiteFile(t, old.dir, "link.conf", "# account: APP", "account: SHOP")
	old.restartWith(oldConf + `include "link.conf"` + "\n")

	// Move a publisher.
	billing = old.connect()
	web := w.connectMoved(tokens, "web")
	waitForRequests(t, web, billing)
	waitForRequests(t, billing, web)
	publishOrder(t, web, 2)
	if _, err := web.Stream(t.Context(), "ORDERS"); !errors.Is(err, jetstream.ErrStreamNotFound) {
		t.Errorf("a moved reader gets %v", err)
	}

	// Move the streams.
	copyStreams := "migrate copy shop --from " + old.url()
	w.Want(0, copyStreams+" --yes")
	w.Want(0, copyStreams) // only the grant was a question
	w.Want(1, copyStreams+" --final --yes", "both would store", "--linked")
	publishOrder(t, web, 3)
	wantOrders(t, web, 2) // the copy is still inert
	w.Want(0, copyStreams+" --final --linked", "restart the old servers without JetStream")
	w.Want(0, "migrate check shop --from "+old.url(), "unibus has all that the old cluster has")
	old.restartWith(strings.NewReplacer(oldJetStream, "", "jetstream: enabled", hubMappings).Replace(old.conf))

	billing = old.connect()
	waitForRequests(t, billing, web)
	w.Want(1, copyStreams+" --final --linked", "both logins lead to the same stream")
	publishOrder(t, web, 4)
	publishOrder(t, billing, 5)
	takeOrder(t, billing, 2)
	takeOrder(t, billing, 3)
	putPrice(t, billing, 2)
	w.checkCopyBesideAnotherSite(server)

	// Move the rest.
	billing = w.connectMoved(tokens, "billing")
	w.Want(0, "user revoke old --yes")
	takeOrder(t, billing, 4)
	takeOrder(t, billing, 5)
	putPrice(t, billing, 3)
	wantOrders(t, billing, 5)
}

// checkCopyBesideAnotherSite wants no question for a server without a link, while the account has another one.
func (w world) checkCopyBesideAnotherSite(server string) {
	unlinked := startOldServer(w.T, server)
	createStream(w.T, unlinked.connect(), jetstream.StreamConfig{Name: "RETURNS"})
	w.Want(0, "conn list --account shop", "old in shop")
	w.Want(0, "migrate copy shop --final --from "+unlinked.url(), "RETURNS", "start the programs on unibus")
}

// oldServer is a plain nats-server that keeps its port and its data over a restart.
type oldServer struct {
	t                  *testing.T
	program, dir, conf string
	port               int
	log                string
}

func startOldServer(t *testing.T, program string) *oldServer {
	s := &oldServer{t: t, program: program, dir: t.TempDir(), port: cluster.ReservePorts(t)}
	s.startWith(oldConf)
	return s
}

func (s *oldServer) startWith(conf string) {
	s.conf = conf
	must(s.t, os.WriteFile(filepath.Join(s.dir, "nats-server.conf"), []byte(conf), 0o600))
	s.log = external.Start(s.t, "env", "-C", s.dir, s.program, "-c", "nats-server.conf", "-P", "pid", "-a", "127.0.0.1", "-p", strconv.Itoa(s.port))
	s.waitForLog("Server is ready")
}

func (s *oldServer) restartWith(conf string) {
	text, err := os.ReadFile(filepath.Join(s.dir, "pid"))
	must(s.t, err)
	pid, err := strconv.Atoi(string(text))
	must(s.t, err)
	must(s.t, syscall.Kill(pid, syscall.SIGINT))
	s.waitForLog("Server Exiting")
	s.startWith(conf)
}

func (s *oldServer) waitForLog(words string) {
	cluster.WaitReady(s.t, patience, words, func() error {
		if lines := cluster.Tail(s.log, 100); !strings.Contains(lines, words) {
			return errors.New(lines)
		}
		return nil
	})
}

func (s *oldServer) url() string { return "nats://billing:secret@" + cluster.Loopback(s.port) }

func (s *oldServer) connect() jetstream.JetStream {
	nc, err := nats.Connect(s.url(), nats.NoReconnect(), nats.Timeout(patience))
	must(s.t, err)
	s.t.Cleanup(nc.Close)
	return newJetStream(s.t, nc)
}

// connectMoved connects a program to unibus with its token from migrate tokens.
func (w world) connectMoved(tokens, program string) jetstream.JetStream {
	token, err := os.ReadFile(filepath.Join(tokens, program+".token"))
	must(w.T, err)
	var nc *nats.Conn
	cluster.WaitReady(w.T, patience, "the login of "+program, func() (err error) {
		nc, err = w.Dial(1, nats.Token(strings.TrimSpace(string(token))))
		return err
	})
	return newJetStream(w.T, nc)
}

func waitForRequests(t *testing.T, from, to jetstream.JetStream) {
	t.Helper()
	subject := "service." + nats.NewInbox()
	_, err := to.Conn().Subscribe(subject, func(m *nats.Msg) { _ = m.Respond(nil) })
	must(t, err)
	cluster.WaitFor(t, patience, "a request across the link", func() error {
		_, err := from.Conn().Request(subject, nil, 5*time.Second)
		return err
	})
}

func publishOrder(t *testing.T, js jetstream.JetStream, number uint64) {
	t.Helper()
	ack, err := js.Publish(t.Context(), "orders.new", fmt.Append(nil, number))
	if err != nil || ack.Sequence != number {
		t.Fatalf("order %d is stored as %+v: %v", number, ack, err)
	}
}

func takeOrder(t *testing.T, js jetstream.JetStream, number int) {
	t.Helper()
	consumer, err := js.Consumer(t.Context(), "ORDERS", "billing")
	must(t, err)
	m, err := consumer.Next()
	must(t, err)
	must(t, m.DoubleAck(t.Context()))
	if string(m.Data()) != strconv.Itoa(number) {
		t.Fatalf("billing gets order %s, want %d", m.Data(), number)
	}
}

func wantOrders(t *testing.T, js jetstream.JetStream, count uint64) {
	t.Helper()
	orders, err := js.Stream(t.Context(), "ORDERS")
	must(t, err)
	if got := orders.CachedInfo().State.Msgs; got != count {
		t.Errorf("unibus has %d orders, want %d", got, count)
	}
}

func putPrice(t *testing.T, js jetstream.JetStream, revision uint64) {
	t.Helper()
	prices, err := js.KeyValue(t.Context(), "prices")
	must(t, err)
	if got, err := prices.PutString(t.Context(), "tea", "3"); err != nil || got != revision {
		t.Fatalf("the price has revision %d, want %d: %v", got, revision, err)
	}
}
