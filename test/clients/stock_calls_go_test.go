package clients

import (
	"context"
	"errors"
	"maps"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus/wire/protocol"
	"unibus.internal/test/team"
)

// goCalls tries every method of nats.go's JetStream interfaces. It chooses the arguments by their types and the
// method's name, so that a method of a later version is tried too.
type goCalls struct {
	t        *testing.T
	nc       *nats.Conn
	js       jetstream.JetStream
	stream   string
	to, of   string        // the subject for publishing, and the filter
	received chan struct{} // a handler has got a message
	outcomes map[string]string
}

const callTimeout = 15 * time.Second

var errNothingFound = errors.New("finds nothing")

// localMethods send nothing.
var localMethods = []string{
	"Conn", "Options", "CachedInfo", "PublishAsyncPending", "PublishAsyncComplete", "CleanupPublisher",
	"Metadata", "Data", "Headers", "Subject", "Reply",
}

func newGoCalls(t *testing.T, w *team.World, u stockUser, room string) *goCalls {
	g := &goCalls{
		t: t, nc: w.ConnectNATS(t, 1, u.Person), stream: "ROOM_" + room, outcomes: map[string]string{},
		to: "room." + room + "." + u.Key().NKey() + ".a", of: "store." + room + ".*.a",
	}
	g.js = orFatal(jetstream.NewWithAPIPrefix(g.nc, protocol.JetStreamPrefix(u.Key())))(t)
	return g
}

func orFatal[T any](v T, err error) func(*testing.T) T {
	return func(t *testing.T) T {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return v
	}
}

func (g *goCalls) pushConfig(name string) jetstream.ConsumerConfig {
	return jetstream.ConsumerConfig{Durable: name, DeliverSubject: g.nc.NewInbox()}
}

// try records the outcome of a call. It begins with a new consumer "pull", which delivers one message at a time.
func (g *goCalls) try(name string, call func(ctx context.Context, pull jetstream.Consumer) error) {
	t := g.t
	for g.outcomes[name] = "try again"; electing.MatchString(g.outcomes[name]); {
		g.received, g.outcomes[name] = make(chan struct{}, 1), "works"
		ctx, cancel := context.WithTimeout(t.Context(), callTimeout)
		pull, err := g.js.CreateConsumer(ctx, g.stream, jetstream.ConsumerConfig{Durable: "pull", MaxAckPending: 1})
		if err == nil {
			err = call(ctx, pull)
		}
		if cancel(); err != nil {
			g.outcomes[name] = err.Error()
		}
		for name := range orFatal(g.js.Stream(t.Context(), g.stream))(t).ConsumerNames(t.Context()).Name() {
			_ = g.js.DeleteConsumer(t.Context(), g.stream, name) // the library may have deleted it
		}
	}
}

// electing matches the errors for a new consumer that has no leader yet: the gateway's, and after 10 s that of nats-server.
var electing = regexp.MustCompile(`try again|temporarily unavailable`)

func (g *goCalls) createPush(config jetstream.ConsumerConfig) jetstream.PushConsumer {
	for {
		push, err := g.js.CreatePushConsumer(g.t.Context(), g.stream, config)
		if err == nil || !electing.MatchString(err.Error()) {
			return orFatal(push, err)(g.t)
		}
	}
}

// tryMethods tries each method of the interface T.
func tryMethods[T any](g *goCalls, prefix string, receiver func(pull jetstream.Consumer) T) {
	for method := range reflect.TypeFor[T]().Methods() {
		if !method.IsExported() || slices.Contains(localMethods, method.Name) {
			continue
		}
		g.try(prefix+method.Name, func(ctx context.Context, pull jetstream.Consumer) error {
			value := reflect.ValueOf(receiver(pull)).MethodByName(method.Name)
			results := value.Call(g.arguments(ctx, prefix, method))
			if err, _ := results[len(results)-1].Interface().(error); err != nil {
				return err
			}
			if prefix == "Msg." {
				return checkSettled(method.Name, pull)
			}
			return g.checkResult(ctx, results[0])
		})
	}
}

// stringArguments returns the arguments of type string.
func (g *goCalls) stringArguments(prefix, name string) (out []string) {
	has := func(parts ...string) bool {
		return slices.ContainsFunc(parts, func(p string) bool { return strings.Contains(name, p) })
	}
	switch {
	case has("Publish"):
		return []string{g.to}
	case has("Subscribe", "Subject"):
		return []string{g.of, "group"}
	case has("KeyValue", "ObjectStore", "Reason"):
		return []string{"b"}
	case has("GetLastMsg"):
		out = []string{g.of}
	case name == "PushConsumer":
		out = []string{"push"}
	default:
		out = []string{"pull", "group"}
	}
	if prefix == "" {
		out = append([]string{g.stream}, out...)
	}
	return out
}

func (g *goCalls) arguments(ctx context.Context, prefix string, method reflect.Method) (out []reflect.Value) {
	name, received := method.Name, g.received
	notify := func() {
		select {
		case received <- struct{}{}:
		default:
		}
	}
	config := jetstream.ConsumerConfig{Durable: "new"}
	if strings.HasPrefix(name, "Update") {
		config = jetstream.ConsumerConfig{Durable: "pull", Description: "changed"}
	}
	if strings.Contains(name, "PushConsumer") {
		if config = g.pushConfig("push"); !strings.HasPrefix(name, "Create") {
			g.createPush(config)
		}
	}
	messages := make(chan *nats.Msg, 1000)
	go func() {
		select {
		case <-messages:
			notify()
		case <-ctx.Done():
		}
	}()
	count := 1
	if name == "FetchBytes" {
		count = 4096
	}
	values := []any{
		ctx, []byte("x"), count, uint64(1), time.Millisecond, time.Now().Add(time.Hour), &nats.Msg{Subject: g.to}, messages,
		config,
		jetstream.OrderedConsumerConfig{},
		jetstream.StreamConfig{Name: g.stream},
		jetstream.KeyValueConfig{Bucket: "b"},
		jetstream.ObjectStoreConfig{Bucket: "b"},
		&nats.ConsumerConfig{Durable: config.Durable, Description: config.Description, AckPolicy: nats.AckExplicitPolicy},
		&nats.StreamConfig{Name: g.stream}, &nats.KeyValueConfig{Bucket: "b"}, &nats.ObjectStoreConfig{Bucket: "b"},
		func(jetstream.Msg) { notify() }, func(*nats.Msg) { notify() },
	}
	texts, fixed := g.stringArguments(prefix, name), method.Type.NumIn()
	if method.Type.IsVariadic() {
		fixed--
	}
	for i := range fixed {
		in := method.Type.In(i)
		if in.Kind() == reflect.String {
			out, texts = append(out, reflect.ValueOf(texts[0])), texts[1:]
		} else if j := slices.IndexFunc(values, func(v any) bool { return reflect.TypeOf(v).AssignableTo(in) }); j >= 0 {
			out = append(out, reflect.ValueOf(values[j]))
		} else {
			g.t.Fatalf("%s needs an argument of type %s", name, in)
		}
	}
	return out
}

// checkResult uses a result, because many calls report a failure only then.
func (g *goCalls) checkResult(ctx context.Context, result reflect.Value) error {
	handled := func() error {
		select {
		case <-g.received:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	if result.Type() == reflect.TypeFor[jetstream.ConsumeContext]() { // its value is a MessagesContext too
		defer result.Interface().(jetstream.ConsumeContext).Stop()
		return handled()
	}
	switch r := result.Interface().(type) {
	case jetstream.PubAckFuture:
		return firstOf(ctx, r.Ok(), r.Err())
	case nats.PubAckFuture:
		return firstOf(ctx, r.Ok(), r.Err())
	case jetstream.MessageBatch:
		if _, ok := <-r.Messages(); !ok {
			return errors.Join(r.Error(), context.DeadlineExceeded)
		}
	case jetstream.MessagesContext:
		defer r.Stop()
		_, err := r.Next(jetstream.NextContext(ctx))
		return err
	case jetstream.Consumer:
		_, err := r.Next(jetstream.FetchContext(ctx))
		return err
	case *nats.Subscription:
		defer func() { _ = r.Unsubscribe() }()
		var err error
		switch r.Type() {
		case nats.PullSubscription:
			_, err = r.Fetch(1, nats.Context(ctx))
		case nats.SyncSubscription:
			_, err = r.NextMsgWithContext(ctx)
		default:
			err = handled()
		}
		return err
	}
	return checkList(result)
}

func firstOf[T any](ctx context.Context, ok <-chan T, failed <-chan error) error {
	select {
	case <-ok:
		return nil
	case err := <-failed:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// checkList reads a result that is a channel, or a lister with one. It accepts every other result.
func checkList(result reflect.Value) error {
	list, failure := result, func() error { return nil }
	if result.Kind() == reflect.Interface && strings.HasSuffix(result.Type().Name(), "Lister") {
		for method := range result.Type().Methods() {
			if f, ok := result.MethodByName(method.Name).Interface().(func() error); ok {
				failure = f
			} else {
				list = result.MethodByName(method.Name).Call(nil)[0]
			}
		}
	}
	if list.Kind() != reflect.Chan {
		return nil
	}
	count := 0
	for range list.Seq() {
		count++
	}
	if err := failure(); err != nil || count > 0 {
		return err
	}
	return errNothingFound
}

// checkSettled checks the effect of acknowledging the first message.
func checkSettled(method string, pull jetstream.Consumer) error {
	if method == "InProgress" {
		return nil
	}
	m, err := pull.Next(jetstream.FetchMaxWait(callTimeout))
	if err != nil {
		return err
	}
	if meta, err := m.Metadata(); err != nil || (meta.Sequence.Stream == 1) != strings.HasPrefix(method, "Nak") {
		return errors.New("without effect")
	}
	return nil
}

func (g *goCalls) tryCurrentAPI() map[string]string {
	t, ctx := g.t, g.t.Context()
	tryMethods(g, "", func(jetstream.Consumer) jetstream.JetStream { return g.js })
	tryMethods(g, "Stream.", func(jetstream.Consumer) jetstream.Stream { return orFatal(g.js.Stream(ctx, g.stream))(t) })
	tryMethods(g, "Consumer.", func(pull jetstream.Consumer) jetstream.Consumer { return pull })
	tryMethods(g, "PushConsumer.", func(jetstream.Consumer) jetstream.PushConsumer { return g.createPush(g.pushConfig("push")) })
	tryMethods(g, "Msg.", func(pull jetstream.Consumer) jetstream.Msg { return orFatal(pull.Next())(t) })
	g.try("Publish (wrong sequence)", func(ctx context.Context, _ jetstream.Consumer) error {
		_, err := g.js.Publish(ctx, g.to, nil, jetstream.WithExpectLastSequence(1))
		return err
	})
	g.try("Stream (foreign room)", func(ctx context.Context, _ jetstream.Consumer) error {
		_, err := g.js.Stream(ctx, "ROOM_foreign")
		return err
	})
	g.try("Publish (WithMsgTTL)", func(ctx context.Context, _ jetstream.Consumer) error {
		_, err := g.js.Publish(ctx, g.to, nil, jetstream.WithMsgTTL(time.Hour))
		return err
	})
	return g.outcomes
}

func (g *goCalls) tryOlderAPI(prefix string) map[string]string {
	js := orFatal(g.nc.JetStream(nats.APIPrefix(prefix)))(g.t)
	tryMethods(g, "", func(jetstream.Consumer) nats.JetStreamContext { return js })
	acks := map[string]func(*nats.Msg, ...nats.AckOpt) error{
		"Ack": (*nats.Msg).Ack, "AckSync": (*nats.Msg).AckSync, "Nak": (*nats.Msg).Nak, "Term": (*nats.Msg).Term,
		"InProgress":   (*nats.Msg).InProgress,
		"NakWithDelay": func(m *nats.Msg, _ ...nats.AckOpt) error { return m.NakWithDelay(time.Millisecond) },
	}
	for _, name := range slices.Sorted(maps.Keys(acks)) {
		g.try("Msg."+name, func(_ context.Context, pull jetstream.Consumer) error {
			sub := orFatal(js.PullSubscribe("", "", nats.Bind(g.stream, "pull")))(g.t)
			return errors.Join(acks[name](orFatal(sub.Fetch(1))(g.t)[0]), checkSettled(name, pull))
		})
	}
	g.try("SubscribeSync (ordered)", func(ctx context.Context, _ jetstream.Consumer) error {
		sub, err := js.SubscribeSync(g.of, nats.OrderedConsumer())
		if err != nil {
			return err
		}
		return g.checkResult(ctx, reflect.ValueOf(sub))
	})
	g.try("GetLastMsg (direct, foreign room)", func(context.Context, jetstream.Consumer) error {
		_, err := js.GetLastMsg("ROOM_foreign", "store.foreign.*.a", nats.DirectGet())
		return err
	})
	g.try("GetLastMsg (direct)", func(context.Context, jetstream.Consumer) error {
		_, err := js.GetLastMsg(g.stream, g.of, nats.DirectGet())
		return err
	})
	return g.outcomes
}
