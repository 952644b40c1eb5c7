package rooms

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/micro"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// responseTimeout is how long a test waits for a message that must arrive.
const responseTimeout = 30 * time.Second

// TestLiveRequests checks request/reply on one cluster, with nats.go, the SDK and unibusctl.
func TestLiveRequests(t *testing.T) {
	tier.Quick(t)
	t.Parallel()
	w := newWorld(t, cluster.Options{})
	w.WriteAdminSeed(w.Admin)
	for _, s := range []struct {
		name string
		test func(*world, *testing.T)
	}{
		{"plain room", func(w *world, t *testing.T) { w.clientsRespondToEachOther(t, "plain", false) }},
		{"durable room", func(w *world, t *testing.T) { w.clientsRespondToEachOther(t, "durable", true) }},
		{"queue group", (*world).queueGroupSharesRequests},
		{"no responders", (*world).noRespondersFailFast},
		{"encrypted room", (*world).encryptedRoomRefusesLiveRequests},
		{"outsiders request", (*world).outsidersCannotRequest},
		{"outsiders subscribe", (*world).outsidersCannotSubscribe},
		{"outsiders respond", (*world).outsidersCannotRespond},
		{"foreign reply subject", (*world).foreignReplySubjectsAreIgnored},
		{"reserved headers", (*world).reservedHeadersAreDropped},
		{"lost access", (*world).responsesStopWithAccess},
		{"handover", (*world).requestOutlastsHandover},
		{"commands", (*world).requestAndReplyCommands},
		{"pipe", (*world).pipeRequestsAndResponds},
		{"200 hosts", (*world).scatterGather},
	} {
		t.Run(s.name, func(t *testing.T) { s.test(&world{w.In(t)}, t) })
	}
}

// requestRoom is a room with two writers, who are connected with nats.go.
type requestRoom struct {
	*world
	id                       bus.RoomID
	requester, responder     *team.Person
	requesterNC, responderNC *nats.Conn
}

// newRequestRoom connects both writers to node 1. Its gateway handles messages in the order in which the server has
// received them, so a later message that arrives proves that an earlier one has not.
func (w *world) newRequestRoom(t *testing.T, id bus.RoomID, o bus.RoomOptions) *requestRoom {
	t.Helper()
	w.AddRoom(id, w.Admin, o)
	r := &requestRoom{world: w, id: id}
	r.requester = w.addMember(id, "requester", bus.Writer)
	r.responder = w.addMember(id, "responder", bus.Writer)
	r.requesterNC, r.responderNC = w.stockClient(t, 1, r.requester), w.stockClient(t, 1, r.responder)
	if !o.Encrypted {
		cluster.WaitReady(t, time.Minute, "the gateway", func() error {
			m, err := r.requesterNC.RequestMsg(withErrors(r.subject("probe")), time.Second)
			if err == nil && m.Header.Get("Unibus-Refused") != "not_found" {
				err = fmt.Errorf("%s", m.Data)
			}
			return err
		})
	}
	return r
}

// subject returns the subject of the requester's requests.
func (r *requestRoom) subject(topic string) string {
	return "ask." + string(r.id) + "." + r.requester.Key().NKey() + "." + topic
}

// pattern returns the subject to which a responder subscribes.
func (r *requestRoom) pattern(topic string) string { return "ask." + string(r.id) + ".*." + topic }

// openRequest sends a request, and returns it as the responder has received it, with the subscription for its responses.
func (r *requestRoom) openRequest(t *testing.T, header nats.Header) (request *nats.Msg, responses *nats.Subscription) {
	t.Helper()
	requests := subscribeFlushed(t, r.responderNC, r.pattern("open"))
	defer func() { noError(t, requests.Unsubscribe()) }()
	responses = subscribeFlushed(t, r.requesterNC, r.requesterNC.NewInbox())
	publishFlushed(t, r.requesterNC, &nats.Msg{Subject: r.subject("open"), Reply: responses.Subject, Header: header, Data: []byte("?")})
	return nextMessage(t, requests), responses
}

func withErrors(subject string) *nats.Msg {
	return &nats.Msg{Subject: subject, Header: nats.Header{"Unibus-Errors": {"true"}}}
}

func subscribeFlushed(t *testing.T, nc *nats.Conn, subject string) *nats.Subscription {
	t.Helper()
	sub, err := nc.SubscribeSync(subject)
	noError(t, err)
	noError(t, nc.Flush())
	return sub
}

func publishFlushed(t *testing.T, nc *nats.Conn, m *nats.Msg) {
	t.Helper()
	noError(t, nc.PublishMsg(m))
	noError(t, nc.Flush())
}

func nextMessage(t *testing.T, sub *nats.Subscription) *nats.Msg {
	t.Helper()
	m, err := sub.NextMsg(responseTimeout)
	if err != nil {
		t.Fatalf("nothing arrives on %s: %v", sub.Subject, err)
	}
	return m
}

// textsBefore returns the payloads that arrive before the one called last.
func textsBefore(t *testing.T, sub *nats.Subscription, last string) (texts []string) {
	t.Helper()
	for m := nextMessage(t, sub); string(m.Data) != last; m = nextMessage(t, sub) {
		texts = append(texts, string(m.Data))
	}
	return texts
}

// requestEventually repeats a request while it has no responders: a subscription takes a moment to reach other nodes.
func requestEventually(t *testing.T, room *sdk.Room, topic, text string) (response sdk.Message, err error) {
	t.Helper()
	cluster.WaitReady(t, time.Minute, "a responder for "+topic, func() error {
		if response, err = room.RequestOne(timeoutContext(t), topic, []byte(text)); errors.Is(err, sdk.ErrNoResponders) {
			return err
		}
		return nil
	})
	return response, err
}

// stockRequestEventually is requestEventually for nats.go.
func stockRequestEventually(t *testing.T, nc *nats.Conn, m *nats.Msg) (response *nats.Msg) {
	t.Helper()
	cluster.WaitFor(t, time.Minute, "a response on "+m.Subject, func() (err error) {
		response, err = nc.RequestMsg(m, time.Second)
		return err
	})
	return response
}

// nats.go, a micro service and the SDK respond to each other across nodes. The room neither shows nor stores any of it.
func (w *world) clientsRespondToEachOther(t *testing.T, id bus.RoomID, durable bool) {
	r := w.newRequestRoom(t, id, bus.RoomOptions{Durable: durable})
	messages := protocol.RoomSubscribe(id)
	if durable {
		messages = protocol.FeedSubscribe(id)
	}
	watcher := subscribeFlushed(t, r.responderNC, messages)
	serviceNC := w.stockClient(t, 2, r.responder)
	service, err := micro.AddService(serviceNC, micro.Config{Name: "upper", Version: "1.0.0"})
	noError(t, err)
	noError(t, service.AddEndpoint("upper", micro.HandlerFunc(func(request micro.Request) {
		if len(request.Data()) == 0 {
			_ = request.Error("400", "the text is empty", nil)
			return
		}
		_ = request.Respond([]byte(strings.ToUpper(string(request.Data()))), micro.WithHeaders(request.Headers()))
	}), micro.WithEndpointSubject(r.pattern("upper"))))
	noError(t, serviceNC.Flush())

	header := nats.Header{"X-Trace": {"a", "b"}}
	m := stockRequestEventually(t, r.requesterNC, &nats.Msg{Subject: r.subject("upper"), Header: header, Data: []byte("ping")})
	if string(m.Data) != "PING" || fmt.Sprint(m.Header) != fmt.Sprint(header) {
		t.Errorf("nats.go gets %q with %v", m.Data, m.Header)
	}

	requester := w.OpenRoom(t, r.requester, id)
	got, err := requestEventually(t, requester, "upper", "ping")
	if err != nil || string(got.Data) != "PING" || got.Sender != (bus.UserKey{}) {
		t.Errorf("the SDK gets %+v, %v; want PING without a sender", got, err)
	}
	_, err = requester.RequestOne(timeoutContext(t), "upper", nil)
	failure := new(sdk.ResponseError)
	if !errors.As(err, &failure) || *failure != (sdk.ResponseError{Code: 400, Description: "the text is empty"}) {
		t.Errorf("the failure of a micro service arrives as %v", err)
	}

	responder := w.OpenRoom(t, r.responder, id)
	_, err = responder.SubscribeRequests(timeoutContext(t), sdk.ResponderOptions{Topic: "who.*"}, func(m sdk.Message) {
		if m.Topic == "who.fails" {
			_ = responder.ReplyError(t.Context(), m, 503, "out of\r\norder", nil)
		} else if m.IsRequest() {
			_ = responder.Reply(t.Context(), m, []byte(m.Sender.NKey()))
		}
	})
	noError(t, err)
	m = stockRequestEventually(t, r.requesterNC, &nats.Msg{Subject: r.subject("who.asks")})
	if string(m.Data) != r.requester.Key().NKey() || m.Header.Get("Unibus-Responder") != r.responder.Key().NKey() {
		t.Errorf("nats.go gets %q with %v from the SDK", m.Data, m.Header)
	}
	m = stockRequestEventually(t, r.requesterNC, &nats.Msg{Subject: r.subject("who.fails")})
	if m.Header.Get(micro.ErrorCodeHeader) != "503" || m.Header.Get(micro.ErrorHeader) != "out of  order" {
		t.Errorf("a failure of the SDK arrives as %v", m.Header)
	}
	if got, err := requestEventually(t, requester, "who.asks", ""); err != nil || got.Sender != r.responder.Key() {
		t.Errorf("the SDK gets %+v, %v; want the responder as sender", got, err)
	}
	if service.Stopped() {
		t.Error("the micro service has stopped")
	}

	seq, err := requester.Publish(timeoutContext(t), "text", []byte("end"))
	noError(t, err)
	if seen := textsBefore(t, watcher, "end"); len(seen) > 0 || (durable && seq != 1) {
		t.Errorf("the room shows %q, and its first message has the number %d", seen, seq)
	}
}

// Responders of two users and two libraries share a queue group: each request has exactly one response.
func (w *world) queueGroupSharesRequests(t *testing.T) {
	r := w.newRequestRoom(t, "workers", bus.RoomOptions{Durable: true})
	_, err := r.responderNC.QueueSubscribe(r.pattern("job"), "pool", func(m *nats.Msg) { _ = m.Respond([]byte("nats.go")) })
	noError(t, err)
	noError(t, r.responderNC.Flush())
	other := w.OpenRoom(t, w.addMember(r.id, "other", bus.Writer), r.id)
	_, err = other.SubscribeRequests(timeoutContext(t), sdk.ResponderOptions{Topic: "job", Queue: "pool"}, func(m sdk.Message) {
		_ = other.Reply(t.Context(), m, []byte("SDK"))
	})
	noError(t, err)
	by, sent, before := map[string]uint64{}, uint64(0), r.requesterNC.Stats().InMsgs
	cluster.WaitFor(t, time.Minute, "both responders to get requests", func() error {
		for range 20 {
			m, err := r.requesterNC.Request(r.subject("job"), nil, responseTimeout)
			noError(t, err)
			by[string(m.Data)]++
			sent++
		}
		if len(by) != 2 {
			return fmt.Errorf("%v", by)
		}
		return nil
	})
	if got := r.requesterNC.Stats().InMsgs - before; got != sent {
		t.Errorf("%d requests have %d responses", sent, got)
	}
}

// The SDK learns at once that nobody responds, although members subscribe to the room. Another client gets no response
// that it could take for a success, unless it asks for errors.
func (w *world) noRespondersFailFast(t *testing.T) {
	r := w.newRequestRoom(t, "silent", bus.RoomOptions{})
	subscribeFlushed(t, r.responderNC, protocol.RoomSubscribe(r.id))
	room := w.OpenRoom(t, r.requester, r.id)
	_, err := room.RequestOne(timeoutContext(t), "ping", nil)
	if !errors.Is(err, sdk.ErrNoResponders) || bus.CodeOf(err) != bus.Unavailable {
		t.Errorf("without responders: %v", err)
	}

	inbox := r.requesterNC.NewInbox()
	responses, second := subscribeFlushed(t, r.requesterNC, inbox+".*"), withErrors(r.subject("ping"))
	second.Reply = inbox + ".errors"
	publishFlushed(t, r.requesterNC, &nats.Msg{Subject: r.subject("ping"), Reply: inbox + ".plain"})
	publishFlushed(t, r.requesterNC, second)
	if m := nextMessage(t, responses); m.Subject != second.Reply || m.Header.Get(micro.ErrorCodeHeader) != "503" {
		t.Errorf("the first response is on %s: %v", m.Subject, m.Header)
	}

	subscribeFlushed(t, r.responderNC, r.pattern("ping")) // never responds
	cluster.WaitFor(t, time.Minute, "a timeout", func() error {
		ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
		defer cancel()
		if _, err := room.RequestOne(ctx, "ping", nil); !errors.Is(err, context.DeadlineExceeded) || bus.CodeOf(err) != bus.Unavailable {
			return fmt.Errorf("got %w", err)
		}
		return nil
	})
}

// An encrypted room refuses live requests, and says why. TestRooms shows that Room.Request works there.
func (w *world) encryptedRoomRefusesLiveRequests(t *testing.T) {
	r := w.newRequestRoom(t, "sealed", bus.RoomOptions{Encrypted: true})
	if joinsQueue(t, r.responderNC, r.pattern("ping"), "") {
		t.Error("a writer subscribes to requests in the clear")
	}
	m := stockRequestEventually(t, r.requesterNC, &nats.Msg{Subject: r.subject("ping")})
	if !strings.Contains(m.Header.Get(micro.ErrorHeader), "encrypted") || !strings.Contains(string(m.Data), "encrypted") {
		t.Errorf("nats.go gets %q with %v", m.Data, m.Header)
	}
	for _, command := range []string{"request", "reply"} {
		if res := w.CLI(command, string(r.id), "ping", "text"); res.Code != 1 || !strings.Contains(res.Stderr, "is encrypted") {
			t.Errorf("%s: %+v", command, res)
		}
	}
}

// outsider is a user who may not write in a room, but owns another one.
type outsider struct {
	*team.Person
	nc      *nats.Conn
	ownRoom string
}

// addOutsiders returns a reader of the room, and a user who is not in it.
func (r *requestRoom) addOutsiders(t *testing.T) (all []outsider) {
	for _, p := range []*team.Person{r.addMember(r.id, "reader", bus.Reader), r.AddUser(string(r.id) + "-stranger")} {
		r.AddRoom(bus.RoomID(p.Name), p, bus.RoomOptions{})
		all = append(all, outsider{p, r.stockClient(t, 1, p), p.Name})
	}
	return all
}

// No subject takes a request of a reader or a non-member to the responders.
func (w *world) outsidersCannotRequest(t *testing.T) {
	r := w.newRequestRoom(t, "closed", bus.RoomOptions{Durable: true})
	requests := subscribeFlushed(t, r.responderNC, protocol.RequestSubscribe(r.id))
	outsiders := r.addOutsiders(t)
	for _, o := range outsiders {
		for _, prefix := range []string{"ask", "asked", "asking." + w.Node(1)} {
			for _, as := range []*team.Person{o.Person, r.requester} {
				subject := prefix + "." + string(r.id) + "." + as.Key().NKey() + ".ping"
				for _, reply := range []string{o.nc.NewInbox(), r.requesterNC.NewInbox(), ""} {
					publishFlushed(t, o.nc, &nats.Msg{Subject: subject, Reply: reply, Data: []byte(o.Name + " on " + subject)})
				}
			}
		}
	}
	publishFlushed(t, r.requesterNC, &nats.Msg{Subject: r.subject("ping"), Reply: r.requesterNC.NewInbox(), Data: []byte("end")})
	if got := textsBefore(t, requests, "end"); len(got) > 0 {
		t.Fatalf("requests of outsiders arrive: %q", got)
	}

	stranger := outsiders[1]
	refusal := func(room string) string {
		m, err := stranger.nc.RequestMsg(withErrors("ask."+room+"."+stranger.Key().NKey()+".ping"), responseTimeout)
		noError(t, err)
		return strings.ReplaceAll(fmt.Sprintf("%v %s", m.Header, m.Data), room, "ROOM")
	}
	if foreign, missing := refusal(string(r.id)), refusal("missing"); foreign != missing || !strings.Contains(foreign, "forbidden") {
		t.Errorf("a foreign room answers %s, and a missing one %s", foreign, missing)
	}
	if _, err := w.OpenRoom(t, outsiders[0].Person, r.id).RequestOne(timeoutContext(t), "ping", nil); bus.CodeOf(err) != bus.Forbidden {
		t.Errorf("the SDK of a reader gets %v", err)
	}
}

// Readers and non-members receive neither requests nor responses, and other writers no responses.
func (w *world) outsidersCannotSubscribe(t *testing.T) {
	r := w.newRequestRoom(t, "private", bus.RoomOptions{})
	outsiders := r.addOutsiders(t)
	responses := []string{">", "reply.>", "reply.private.>", "asking.>", "asked.>", protocol.InboxSubscribe(r.requester.Key())}
	for _, o := range outsiders {
		for _, subject := range append([]string{"ask.private.>", "ask.>", "ask.*.*.ping", "*.private.>"}, responses...) {
			if joinsQueue(t, o.nc, subject, "") || joinsQueue(t, o.nc, subject, "pool") {
				t.Fatalf("an outsider subscribes to %s", subject)
			}
		}
	}
	for _, subject := range responses {
		if joinsQueue(t, r.responderNC, subject, "") {
			t.Errorf("another writer subscribes to %s", subject)
		}
	}
	_, err := w.OpenRoom(t, outsiders[0].Person, r.id).SubscribeRequests(timeoutContext(t), sdk.ResponderOptions{}, func(sdk.Message) {})
	if bus.CodeOf(err) != bus.Forbidden {
		t.Errorf("the SDK of a reader gets %v", err)
	}
}

// Outsiders who have learned the reply subject of a request cannot respond: not there, not through a room of their own,
// and not under any name.
func (w *world) outsidersCannotRespond(t *testing.T) {
	r := w.newRequestRoom(t, "leaked", bus.RoomOptions{})
	outsiders := r.addOutsiders(t)
	request, responses := r.openRequest(t, nil)
	for _, o := range outsiders {
		for way, token := range map[string]string{
			"on the reply subject": "leaked", "through their own room": o.ownRoom,
			"under their own name": o.Key().NKey(), "under a writer's name": r.responder.Key().NKey(),
		} {
			publishFlushed(t, o.nc, &nats.Msg{Subject: strings.Replace(request.Reply, "leaked", token, 1), Data: []byte(way)})
		}
		publishFlushed(t, o.nc, &nats.Msg{Subject: responses.Subject, Data: []byte("into the inbox")})
	}
	noError(t, request.Respond([]byte("end")))
	for _, way := range textsBefore(t, responses, "end") {
		t.Errorf("an outsider responds %s", way)
	}
}

// A request whose reply subject is not in the requester's inbox reaches nobody, so nothing is written there.
func (w *world) foreignReplySubjectsAreIgnored(t *testing.T) {
	r := w.newRequestRoom(t, "steered", bus.RoomOptions{Durable: true})
	requests := subscribeFlushed(t, r.responderNC, r.pattern(">"))
	own := r.requester.Key()
	other := r.responder.Key()
	for _, reply := range []string{
		"", "_INBOX.x", r.responderNC.NewInbox(), protocol.InboxPrefix(own) + "x.y", protocol.InboxPrefix(own) + ".*",
		protocol.RoomSubject(r.id, other, "run"), protocol.StoreSubject(r.id, other, "run"), protocol.NoticeSubject(other, protocol.NoticeRevoked),
		protocol.RequestSubject(r.id, other, "run"), "reply.steered._answer.n1.x",
	} {
		publishFlushed(t, r.requesterNC, &nats.Msg{Subject: r.subject("ping"), Reply: reply, Data: []byte(reply)})
	}
	publishFlushed(t, r.requesterNC, &nats.Msg{Subject: r.subject("ping"), Reply: r.requesterNC.NewInbox(), Data: []byte("end")})
	if got := textsBefore(t, requests, "end"); len(got) > 0 {
		t.Errorf("requests with foreign reply subjects arrive: %q", got)
	}
}

// Neither side can set the headers of the servers or the gateway, such as the name of the responder.
func (w *world) reservedHeadersAreDropped(t *testing.T) {
	r := w.newRequestRoom(t, "headers", bus.RoomOptions{})
	forged := nats.Header{
		"Unibus-Responder": {w.Admin.Key().NKey()}, "unibus-responder": {"x"}, "Unibus-Refused": {"unavailable"},
		"Nats-Expected-Stream": {"x"}, "nats-rollup": {"all"}, "Status": {"503"}, "Kept": {"yes"},
	}
	request, responses := r.openRequest(t, forged)
	noError(t, request.RespondMsg(&nats.Msg{Header: forged, Data: []byte("text")}))
	for _, m := range []*nats.Msg{request, nextMessage(t, responses)} {
		if fmt.Sprint(m.Header) != "map[Kept:[yes]]" {
			t.Errorf("reserved headers arrive: %v", m.Header)
		}
	}
	if strings.Contains(request.Reply, responses.Subject[len(responses.Subject)-22:]) {
		t.Errorf("the responder learns the inbox: %s", request.Reply)
	}

	named := strings.Replace(request.Reply, "headers", r.responder.Key().NKey(), 1)
	publishFlushed(t, r.responderNC, &nats.Msg{Subject: named, Data: make([]byte, r.responderNC.MaxPayload())})
	if m := nextMessage(t, responses); !strings.Contains(m.Header.Get(micro.ErrorHeader), "large") {
		t.Errorf("a response without room for the responder's name arrives as %v", m.Header)
	}
}

// Once a change is confirmed that takes the requester's right away, the gateway drops the responses to an open request,
// although the requester has reconnected with the same inbox.
func (w *world) responsesStopWithAccess(t *testing.T) {
	const dropped = `unibus_gateway_live_responses_total{result="forbidden"}`
	for _, c := range []struct {
		name       string
		reconnects bool
		command    func(room, user string) []string
	}{
		{"removed", true, func(room, user string) []string { return []string{"room", "remove", room, user} }},
		{"demoted", true, func(room, user string) []string { return []string{"room", "add", room, user, "--role", "reader"} }},
		{"suspended", true, func(_, user string) []string { return []string{"user", "suspend", user} }},
		{"rotated", false, func(_, user string) []string {
			return []string{"user", "rotate", user, "--sign-pub", team.NewPerson(t, "new").Key().NKey()}
		}},
	} {
		r := w.newRequestRoom(t, bus.RoomID(c.name), bus.RoomOptions{})
		request, responses := r.openRequest(t, nil)
		noError(t, request.Respond([]byte("early")))
		nextMessage(t, responses)
		w.mustRun(t, append(c.command(c.name, r.requester.Name), "--yes")...)
		if c.reconnects {
			responses = subscribeFlushed(t, w.stockClient(t, 1, r.requester), responses.Subject)
		}
		before := w.Metric(cluster.Membership, dropped)
		noError(t, request.Respond([]byte("late")))
		cluster.WaitFor(t, responseTimeout, "the gateway to drop the response", func() error {
			if m, err := responses.NextMsg(time.Millisecond); err == nil {
				t.Fatalf("a %s requester gets the response %q", c.name, m.Data)
			}
			if w.Metric(cluster.Membership, dropped) == before {
				return errors.New("it has not")
			}
			return nil
		})
	}
}

// The SDK opens a new connection when its user gains a room. An open request and a responder both move there.
func (w *world) requestOutlastsHandover(t *testing.T) {
	r := w.newRequestRoom(t, "moving", bus.RoomOptions{})
	conn := w.Connect(t, r.requester, nil)
	room, err := conn.Room(timeoutContext(t), r.id)
	noError(t, err)
	requests := make(chan sdk.Message, 8)
	_, err = room.SubscribeRequests(timeoutContext(t), sdk.ResponderOptions{}, func(m sdk.Message) { requests <- m })
	noError(t, err)
	results := make(chan string, 2)
	request := func() {
		m, err := room.RequestOne(timeoutContext(t), "slow", nil)
		results <- fmt.Sprintf("%s %v", m.Data, err)
	}
	go request()
	open := <-requests

	w.AddRoom("gained", w.Admin, bus.RoomOptions{})
	w.Join("gained", r.requester, bus.Writer)
	gained, err := conn.Room(timeoutContext(t), "gained")
	noError(t, err)
	_, err = gained.SubscribeRequests(timeoutContext(t), sdk.ResponderOptions{}, func(sdk.Message) {}) // needs the new connection
	noError(t, err)
	if err := gained.Reply(timeoutContext(t), open, nil); bus.CodeOf(err) != bus.Invalid {
		t.Errorf("a response leaves its room: %v", err)
	}
	noError(t, room.Reply(timeoutContext(t), open, []byte("first")))
	if got := <-results; got != "first <nil>" {
		t.Fatalf("the open request ends with %s", got)
	}
	go request()
	noError(t, room.Reply(timeoutContext(t), <-requests, []byte("second")))
	if got := <-results; got != "second <nil>" {
		t.Errorf("the next request ends with %s", got)
	}
}

// One request to 200 hosts makes 400 deliveries to clients: no host gets the response of another. Half of the hosts
// respond under their names.
func (w *world) scatterGather(t *testing.T) {
	const count = 200
	r := w.newRequestRoom(t, "fleet", bus.RoomOptions{})
	hosts, conns := w.AddUsers(count, "host", r.id), make([]*nats.Conn, count)
	var want []string
	for i, host := range hosts {
		nc, name := w.stockClient(t, i%3+1, host), "fleet"
		if i%2 == 0 {
			name = host.Key().NKey()
			want = append(want, name)
		}
		_, err := nc.Subscribe(r.pattern("uptime"), func(m *nats.Msg) { _ = nc.Publish(strings.Replace(m.Reply, "fleet", name, 1), nil) })
		noError(t, err)
		subscribeFlushed(t, nc, protocol.RoomSubscribe(r.id))
		conns[i] = nc
	}
	room := w.OpenRoom(t, r.requester, r.id)
	// gather returns the names in the responses to one request, and their number.
	gather := func(o sdk.RequestOptions) (names []string, responses uint64) {
		for m, err := range room.RequestMany(timeoutContext(t), "uptime", nil, o) {
			if noError(t, err); m.Sender != (bus.UserKey{}) {
				names = append(names, m.Sender.NKey())
			}
			responses++
		}
		return names, responses
	}
	received := func() (n uint64) {
		var flushing sync.WaitGroup
		for _, nc := range conns {
			flushing.Go(func() { _ = nc.Flush() })
		}
		flushing.Wait()
		for _, nc := range conns {
			n += nc.Stats().InMsgs
		}
		return n
	}
	cluster.WaitReady(t, time.Minute, "all subscriptions to reach all nodes", func() error {
		if _, n := gather(sdk.RequestOptions{Idle: 500 * time.Millisecond}); n != count {
			return fmt.Errorf("%d responses", n)
		}
		return nil
	})
	before, began := received(), time.Now()
	names, responses := gather(sdk.RequestOptions{Max: count})
	took := time.Since(began)
	deliveries := received() - before + responses
	t.Logf("%d hosts: %d deliveries in %s", count, deliveries, took)
	if slices.Sort(names); deliveries != 2*count || !slices.Equal(names, slices.Sorted(slices.Values(want))) {
		t.Errorf("%d deliveries, and %d of %d names", deliveries, len(names), len(want))
	}
}
