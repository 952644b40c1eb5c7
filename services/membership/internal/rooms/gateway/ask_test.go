package gateway

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
)

func newRequesterKey(t testing.TB) bus.UserKey {
	t.Helper()
	pair, err := nkeys.FromRawSeed(nkeys.PrefixByteUser, nkeys.AlgEd25519, make([]byte, 32))
	if err != nil {
		t.Fatal(err)
	}
	public, _ := pair.PublicKey()
	key, err := bus.ParseUserKey(public)
	if err != nil {
		t.Fatal(err)
	}
	return key
}

// A ticket opens only in the process that has sealed it, unchanged, and until it expires.
func TestTicketsCannotBeForgedOrKept(t *testing.T) {
	start, user := time.Unix(1000, 0), newRequesterKey(t)
	sealer := newTicketSealer(start)
	longest := ticket{
		room: bus.RoomID(strings.Repeat("r", 32)), requester: user, inbox: protocol.InboxPrefix(user) + "." + strings.Repeat("x", 128),
		topic: strings.Repeat("t", 16*65), wantsErrors: true, oneEach: true, expires: start.Add(time.Minute),
	}
	token := sealer.seal(longest)
	got, ok := sealer.open(token, start.Add(59*time.Second))
	if again, _ := sealer.open(sealer.seal(longest), start); again.id == got.id {
		t.Error("two requests have the same ID")
	}
	if got.id = 0; !ok || got != longest {
		t.Errorf("got %+v, %v", got, ok)
	}
	if _, ok := protocol.ResponseSubject("ops", user, "reply.ops._answer.n1."+token); !ok || token == sealer.seal(longest) {
		t.Errorf("%s is no token of a subject, or is used twice", token)
	}
	if _, ok := sealer.open(token, start.Add(time.Minute)); ok {
		t.Error("an expired ticket opens")
	}
	if _, ok := newTicketSealer(start).open(token, start); ok {
		t.Error("the ticket of another process opens")
	}
	for i := range len(token) - 1 { // the last character has unused bits
		other := "A"
		if token[i] == 'A' {
			other = "B"
		}
		for _, changed := range []string{token[:i], token[:i] + other + token[i+1:]} {
			if _, ok := sealer.open(changed, start); ok {
				t.Fatalf("a ticket opens after a change at %d", i)
			}
		}
	}
}

// Each key has its own limit, on the number of small messages and on the bytes of large ones.
func TestVolumeLimiter(t *testing.T) {
	now, l := time.Unix(1000, 0), newVolumeLimiter[string](100, 10_000)
	allowed := func(key string, size int) (n int) {
		for ; n < 1000 && l.allow(key, size, now); n++ {
		}
		return n
	}
	got := []int{allowed("small", 1), allowed("large", 2000), allowed("small", 1)}
	now = now.Add(time.Second / 2)
	if got = append(got, allowed("small", 1)); fmt.Sprint(got) != "[100 5 0 50]" {
		t.Errorf("got %v", got)
	}
}

// A responder who floods a request uses up no other responder's limit, and gets one response through if the request says so.
func TestResponderCannotCrowdOutOthers(t *testing.T) {
	now := time.Unix(1000, 0)
	live := newLiveRequests(Config{Now: func() time.Time { return now }})
	passed := func(request ticket, origin string) (n int) {
		for range 100 {
			if live.allowResponse(request, origin, 1<<20, now) {
				n++
			}
		}
		return n
	}
	first := ticket{id: 1, room: "ops", oneEach: true}
	second := ticket{id: 2, room: "ops", oneEach: true}
	got := []int{
		passed(ticket{room: "ops"}, "flooder"), passed(ticket{room: "ops"}, "ops"),
		passed(first, "web-1"), passed(second, "web-1"), passed(first, "web-1"), passed(first, "web-2"),
	}
	if fmt.Sprint(got) != "[64 64 1 1 0 1]" {
		t.Errorf("got %v", got)
	}
}

// Whatever a client sends, responses go only to the inbox of the user in the subject, and the headers that are passed
// on contain no reserved one, not even for a parser that trims spaces or ignores case.
func FuzzLiveRequest(f *testing.F) {
	user, now := newRequesterKey(f), time.Unix(1000, 0)
	subject, inbox := "asking.n1.ops."+user.NKey()+".ping", protocol.InboxPrefix(user)+".a.b"
	for _, headers := range []string{
		"X-Trace: a\r\nX-Trace: b", "Nats-Service-Error: no", "nats-trace-dest: room.x", " Unibus-Responder: U", "Unibus-Responder : U",
		"A: b\rUnibus-Responder: U", "A: b\nStatus: 503", "Natſ-Trace-Dest: x", "A: " + strings.Repeat("x", 9000),
	} {
		f.Add(subject, inbox, "NATS/1.0\r\n"+headers+"\r\n\r\n")
	}
	for _, reply := range []string{"", "room.ops.x", inbox + " x", inbox + ".>", "_INBOX_other.a"} {
		f.Add(subject, reply, "NATS/1.0 503\r\n\r\n")
	}
	sealer, senders := newTicketSealer(now), new(bus.Senders)
	f.Fuzz(func(t *testing.T, subject, reply, rawHeaders string) {
		header, _ := nats.DecodeHeadersMsg([]byte(rawHeaders))
		if _, ok := sealer.open(reply, now); ok {
			t.Errorf("%q opens as a ticket", reply)
		}
		if ticket, _, ok := parseLiveRequest(senders, &nats.Msg{Subject: subject, Reply: reply, Header: header}); ok {
			ownInbox := "_INBOX_" + strings.Split(subject, ".")[3] + "."
			if !strings.HasPrefix(ticket.inbox, ownInbox) || strings.ContainsAny(ticket.inbox, " \t\r\n*>") {
				t.Errorf("the responses to %q go to %q", subject, ticket.inbox)
			}
		}
		relayed, _ := relayedHeaders(header)
		size := 0
		for name, values := range relayed {
			low := strings.ToLower(strings.TrimSpace(name))
			isError := low == "nats-service-error" || low == "nats-service-error-code"
			if (strings.HasPrefix(low, "nats-") && !isError) || low == "status" || low == "unibus-responder" || low == "unibus-refused" ||
				strings.ContainsAny(name+strings.Join(values, ""), "\r\n") {
				t.Errorf("%q: %q is passed on", name, values)
			}
			size += len(strings.Join(values, ""))
		}
		if size > 8<<10 {
			t.Errorf("%d bytes are passed on", size)
		}
	})
}

// A user's requests beyond the limit are refused before anything else is done for them.
func TestLiveRequestsAreRateLimited(t *testing.T) {
	cfg := Config{Now: func() time.Time { return time.Unix(1000, 0) }}
	g := &Gateway{cfg: cfg, live: newLiveRequests(cfg)}
	results := map[liveResult]int{}
	for _, user := range []bus.UserKey{{1}, {2}} {
		for range 5100 {
			results[liveResultOf(g.relayRequest(ticket{room: "NO ROOM", requester: user}, "ping", &nats.Msg{}))]++
		}
	}
	if results[liveInvalid] != 10_000 || results[liveLimited] != 200 {
		t.Errorf("got %v", results)
	}
}

// A named response that looks like the server's "no responders" is an ordinary one, and loses the header that clients trust.
func TestNamedResponseIsNeverNoResponders(t *testing.T) {
	m := &nats.Msg{Header: nats.Header{"Status": {"503"}, "Nats-Subject": {"ask.ops.U.ping"}}}
	if isServerNoRespondersReport(m, true) || !isServerNoRespondersReport(m, false) {
		t.Error("only an unnamed response may mean that nobody subscribes")
	}
	if relayed, err := relayedHeaders(m.Header); err != nil || len(relayed) != 0 {
		t.Errorf("passed on: %v, %v", relayed, err)
	}
}
