package accounts

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// The default limits, as the manual states them.
const (
	defaultSubscriptions = 50_000
	defaultConsumers     = 250
)

// The default limits stop a runaway program and no ordinary one. Users of rooms keep their own, lower limit.
func TestDefaultsFitPrograms(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := startShop(t, "", cluster.Options{Long: true})
	t.Run("subscriptions", func(t *testing.T) { w.in(t).testSubscriptions() })
	t.Run("rooms", func(t *testing.T) { w.in(t).testRoomSubscriptions() })
	t.Run("consumers", func(t *testing.T) { w.in(t).testConsumers() })
}

// Every subscription up to the limit receives its messages, also after a reload. The next one is refused.
func (w shopWorld) testSubscriptions() {
	var refusals atomic.Int64
	nc := w.connectShop(1, nats.NoReconnect(), nats.ErrorHandler(func(_ *nats.Conn, _ *nats.Subscription, err error) {
		if errors.Is(err, nats.ErrMaxSubscriptionsExceeded) {
			refusals.Add(1)
		}
	}))
	defer nc.Close()
	heard := make(chan *nats.Msg, 100)
	subscribe := func(from, to int) {
		for n := from; n <= to; n++ {
			_, err := nc.ChanSubscribe(fmt.Sprint("channel.", n), heard)
			noError(w.t, err)
		}
		noError(w.t, nc.FlushTimeout(time.Minute))
	}
	publisher := w.connectShop(2)
	wantHeard := func(n int) {
		subject := fmt.Sprint("channel.", n)
		eventually(w.t, "a message on "+subject, func(context.Context) error {
			noError(w.t, publisher.Publish(subject, nil))
			for len(heard) > 0 {
				if (<-heard).Subject == subject {
					return nil
				}
			}
			return fmt.Errorf("none has come, and %d subscriptions were refused", refusals.Load())
		})
	}
	subscribe(1, 5000)
	wantHeard(5000)
	w.ReloadServer(1) // the server applies the limits again
	subscribe(5001, defaultSubscriptions)
	wantHeard(defaultSubscriptions)
	subscribe(defaultSubscriptions+1, defaultSubscriptions+1)
	cluster.WaitFor(w.t, patience, "the refusal of one more", func() error {
		if n := refusals.Load(); n != 1 {
			return fmt.Errorf("%d were refused", n)
		}
		return nil
	})
}

func (w shopWorld) testRoomSubscriptions() {
	p := w.AddUser("member")
	c := w.ConnectRaw(1, p)
	w.ReloadServer(1)
	const limit = 512 // of a user without rooms
	inbox := strings.TrimSuffix(protocol.InboxSubscribe(p.Key()), ">")
	for n := range limit {
		noError(w.t, c.Sub(fmt.Sprint(inbox, n), "", fmt.Sprint(n)))
	}
	if err := c.Sub(inbox+"more", "", "more"); !strings.Contains(fmt.Sprint(err), "maximum subscriptions exceeded") {
		w.t.Errorf("one more subscription of a user of rooms: %v", err)
	}
}

// A program with 30 watches starts again at once, and lists its keys every two seconds for five minutes. Both leave consumers behind,
// which here outlast the test. Only a program that goes on making them is refused.
func (w shopWorld) testConsumers() {
	js := w.jetStream(1)
	eventually(w.t, "a bucket", func(ctx context.Context) error {
		_, err := js.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "settings", Replicas: 3})
		return err
	})
	for range 2 {
		program := w.jetStream(2)
		for range 30 {
			eventually(w.t, "an ordered consumer", func(ctx context.Context) error {
				_, err := program.OrderedConsumer(ctx, "KV_settings", jetstream.OrderedConsumerConfig{InactiveThreshold: time.Hour, MaxResetAttempts: 1})
				return err
			})
		}
		program.Conn().Close()
	}
	abandon := func(n int) func(context.Context) error { // as keys() of nats.py and nats.js does
		return func(ctx context.Context) error {
			_, err := js.CreateOrUpdateConsumer(ctx, "KV_settings", jetstream.ConsumerConfig{
				Name: fmt.Sprint("keys", n), AckPolicy: jetstream.AckNonePolicy, Replicas: 1, MemoryStorage: true, InactiveThreshold: time.Hour,
			})
			return err
		}
	}
	existing := w.waitForShop("the ordered consumers", func(i bus.AppAccountInfo) bool { return i.Usage.Consumers >= 60 }).Usage.Consumers
	for n := existing; n < defaultConsumers; n++ {
		eventually(w.t, fmt.Sprint("consumer ", n+1), abandon(n))
	}
	wantAPIError(w.t, "one more consumer", codeTooManyConsumers, abandon(defaultConsumers))
	w.waitForShop("all consumers to be counted", func(i bus.AppAccountInfo) bool { return i.Usage.Consumers == defaultConsumers })
}

// An account that account add has written holds a memory bucket of 16 MB with three replicas.
func TestNewAccountHoldsAMemoryBucket(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	l := startLocal(t)
	l.run(0, "account add ci")
	l.run(0, "account add shop", "memory=128MB") // together they need more than the servers have started with
	js := l.connectShop()
	bucket := func(name string, megabytes int64) func(context.Context) error {
		return func(ctx context.Context) error {
			_, err := js.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: name, Storage: jetstream.MemoryStorage, Replicas: 3, MaxBytes: megabytes << 20})
			return err
		}
	}
	eventually(t, "a bucket of 16 MB", bucket("cache", 16))
	const codeNoMemory jetstream.ErrorCode = 10028
	wantAPIError(t, "another of 32 MB", codeNoMemory, bucket("more", 32))
}

// A full stream stops in an account of exactly three times its max_bytes, and account show says so. With the size that it names,
// the stream discards its old messages, and counts as healthy until another stream takes its headroom.
func TestFullStreamDiscardsOldMessages(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	const (
		bounded = `unibus_app_account_bounded{app_account="shop",resource="disk"}`
		warning = "which leaves no headroom"
	)
	w := startShop(t, "disk=30MB", cluster.Options{Long: true})
	js := w.jetStream(1)
	createStream(t, js, jetstream.StreamConfig{Name: "LOG", Replicas: 3, MaxBytes: 10 << 20}, 0)
	w.waitForOutput(0, "account show shop", warning, "disk=34MB")
	publish := func(subject string, size int) func(context.Context) error {
		return func(ctx context.Context) error {
			_, err := js.Publish(ctx, subject, make([]byte, size))
			return err
		}
	}
	fillSpace(t, js, "LOG")
	w.waitForMetric(bounded, 0)

	w.SetAccounts("shop disk=34MB")
	w.waitForMetric(bounded, 3)
	const largest = 1 << 20
	for n := range 40 {
		err := publish("LOG", largest)(t.Context())
		if _, isRefused := errors.AsType[*jetstream.APIError](err); isRefused {
			t.Fatalf("message %d: %v", n, err)
		}
	}
	wantMessages(t, js, "LOG", 9) // with their overhead, ten would exceed max_bytes
	if r := w.as(w.Admin, "account", "show", "shop"); r.Code != 0 || strings.Contains(r.Stderr, warning) {
		t.Errorf("with headroom: %+v", r)
	}

	createStream(t, js, jetstream.StreamConfig{Name: "OTHER"}, 0) // only one node knows of it
	eventually(t, "a message in another stream", publish("OTHER", largest/2))
	w.waitForOutput(0, "account list", warning, "disk=35MB")
	w.waitForMetric(bounded, 0)
}

// A login token works as the content of a file, whatever ends its line, over TCP and over WebSocket. A wrong one does not.
func TestTokenWorksAsStored(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := startShop(t, "", cluster.Options{})
	file := filepath.Join(t.TempDir(), "token")
	w.want(w.as(w.program, "token", "create", "--account", "shop", "--out", file), 0, "")
	content, err := os.ReadFile(file)
	noError(t, err)
	token, isLine := strings.CutSuffix(string(content), "\n")
	if _, isToken := bus.LoginTokenID(token); !isToken || !isLine {
		t.Fatalf("the file has %d bytes, which are not one line with a token", len(content))
	}
	wrong := token[:len(token)-32] + strings.Repeat("a", 32)
	for _, end := range []string{"", "\n", "\r\n"} {
		w.wantAccount("APP_shop", fmt.Sprintf("a token with %q", end), tokenOf(token+end))
		w.wantAccount("APP_shop", fmt.Sprintf("a password with %q", end), only(map[string]any{"user": "web", "pass": token + end}))
		w.wantRefused(fmt.Sprintf("a wrong token with %q", end), tokenOf(wrong+end))
		cluster.WaitFor(t, patience, fmt.Sprintf("a login over WebSocket with %q", end), func() error {
			nc, err := nats.Connect(strings.Replace(w.APIURL(1), "https", "wss", 1), nats.ProxyPath("/nats"), nats.RootCAs(w.CA()), nats.Token(token+end))
			nc.Close()
			return err
		})
	}
}
