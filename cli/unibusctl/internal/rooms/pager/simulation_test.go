package pager

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"path"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/bus/wire/lists"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/rooms/alerts"
	"unibus.internal/cli/unibusctl/internal/rooms/forward"
	"unibus.internal/cli/unibusctl/internal/rooms/ntfy"
	"unibus.internal/cli/unibusctl/internal/term"
)

var (
	testStart         = time.Date(2027, 1, 1, 22, 0, 0, 0, time.UTC)
	pagerKey, hookKey = keyFor("pager"), keyFor("am")
)

func keyFor(name string) (k bus.UserKey) {
	copy(k[:], name)
	return k
}

// writer returns a permanent writer, after edits.
func writer(name string, edits ...func(*bus.MemberInfo)) bus.MemberInfo {
	m := bus.MemberInfo{SignPub: keyFor(name), Handle: bus.Handle(name), Role: bus.Writer, Status: bus.Present, UserStatus: bus.Active}
	for _, edit := range edits {
		edit(&m)
	}
	return m
}

func until(d time.Duration) func(*bus.MemberInfo) {
	return func(m *bus.MemberInfo) { m.ExpiresAt = new(testStart.Add(d)) }
}

var onShift = until(1000 * time.Hour)

func newRoster(members ...bus.MemberInfo) roster {
	am := writer("am", func(m *bus.MemberInfo) { m.Hook = "am" })
	return roster{Pager: pagerKey, Room: "alerts", Members: append(members, writer("pager"), am)}
}

func newConsole(w io.Writer) *term.Console {
	out := term.NewScreen(w)
	return &term.Console{Out: out, Err: out, Clock: time.Now, Env: func(string) string { return "" }}
}

// received is a message that ntfy has accepted.
type received struct {
	at                    time.Time
	to                    bus.Handle
	isDelete, sounds      bool
	Topic, Title, Message string
	ID                    string `json:"sequence_id"`
	Priority              int
	Actions               []struct{ Label, URL, Body string }
}

// simulation runs a scheduler on a clock of its own, so that a night takes milliseconds. Its ntfy has the limits of
// the real one, and phones that sound as Android does: only for an ID that does not show.
type simulation struct {
	t *testing.T
	*scheduler
	members     roster
	clock       time.Time
	room        []client.Message
	deletedSeqs []uint64

	mu       sync.Mutex
	received []received
	showing  map[string]bool // by topic and ID
	refused  []bus.Handle    // ntfy fails for them
}

func newSimulation(t *testing.T, members roster, edits ...func(*Options)) *simulation {
	s := &simulation{t: t, members: members, clock: testStart, showing: map[string]bool{}}
	server := httptest.NewServer(s)
	t.Cleanup(server.Close)
	u, _ := url.Parse(server.URL)
	console := newConsole(io.Discard)
	o := Options{
		Wait: 5 * time.Minute, MinSeverity: alerts.DefaultThreshold, ExecFrom: 1, Quota: 250, Ntfy: &ntfy.Server{URL: u},
		Room:      "alerts",
		Name:      "call",
		Forwarder: &forward.Forwarder{Console: console, Timeout: time.Minute},
	}
	for _, edit := range edits {
		edit(&o)
	}
	s.start(console, o)
	return s
}

// start replaces the scheduler with a new one, which reads the room as a standby worker would.
func (s *simulation) start(console dialog.Session, o Options) {
	channels := newPager(console, nil, o).channels
	channels.now = func() time.Time { return s.clock }
	s.scheduler = newScheduler(console, o, pagerKey, s, channels)
	for _, m := range s.room {
		if from, _ := s.members.member(m.Sender); !slices.Contains(s.deletedSeqs, m.Seq) {
			s.apply(m, from)
		}
	}
}

func (s *simulation) failOver() { s.start(s.Session, s.opts) }

func (s *simulation) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	m := received{isDelete: r.Method == http.MethodDelete}
	if m.isDelete {
		m.Topic, m.ID = path.Base(path.Dir(r.URL.Path)), path.Base(r.URL.Path)
	} else if err := json.Unmarshal(body, &m); err != nil || len(body) > 8192 || len(m.Message) > 4095 || len(m.ID) > 64 {
		s.t.Errorf("ntfy refuses %d bytes: %v", len(body), err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, member := range s.members.Members {
		if _, page := s.opts.Ntfy.SubscribeLinks(member.Handle); path.Base(page) == m.Topic {
			m.to = member.Handle
		}
	}
	if slices.Contains(s.refused, m.to) {
		w.WriteHeader(http.StatusBadGateway)
		return
	}
	m.at, m.sounds = s.clock, m.Priority >= 3 && !s.showing[m.Topic+m.ID]
	s.showing[m.Topic+m.ID] = !m.isDelete
	s.received = append(s.received, m)
}

func (s *simulation) cachedRoster() roster                            { return s.members }
func (s *simulation) currentRoster(context.Context) roster            { return s.members }
func (s *simulation) owners(context.Context, bus.RoomID) []bus.Handle { return []bus.Handle{"bob"} }
func (s *simulation) unconfirmed([]bus.Handle) []bus.Handle           { return nil }
func (s *simulation) isStillActive(context.Context) bool              { return true }

func (s *simulation) deleted(_ context.Context, seqs []uint64) []uint64 {
	return lists.Filter(seqs, func(seq uint64) bool { return slices.Contains(s.deletedSeqs, seq) })
}

func (s *simulation) publishAsync(_ context.Context, m client.OutgoingMessage) { s.store(pagerKey, m) }

// store adds a message to the room. The scheduler gets it in its next run.
func (s *simulation) store(sender bus.UserKey, o client.OutgoingMessage) uint64 {
	if _, err := bus.ParseTopic(o.Topic); err != nil {
		s.t.Error(err)
	}
	seq := uint64(len(s.room)) + 1
	s.room = append(s.room, client.Message{
		Room: "alerts", Sender: sender, Topic: o.Topic, Data: o.Data, Header: o.Header, Seq: seq, Next: seq + 1, Time: s.clock,
	})
	return seq
}

// pass runs the scheduler for a time, and only when it has asked for it.
func (s *simulation) pass(d time.Duration) {
	s.t.Helper()
	for end, spins := s.clock.Add(d), 0; ; {
		for _, m := range s.room[max(s.next, 1)-1:] {
			if from, _ := s.members.member(m.Sender); !slices.Contains(s.deletedSeqs, m.Seq) {
				s.apply(m, from)
			}
		}
		wait := s.runOnce(s.t.Context())
		if spins++; wait > 0 {
			spins = 0
		} else if spins > 20 {
			s.t.Fatal("the scheduler does not come to rest")
		}
		s.mu.Lock()
		s.clock = s.clock.Add(max(wait, time.Microsecond))
		isOver := wait > 0 && s.clock.After(end)
		if isOver {
			s.clock = end.Add(time.Millisecond)
		}
		s.mu.Unlock()
		if isOver {
			return
		}
	}
}

type testAlert struct {
	Status      string            `json:"status"`
	Labels      map[string]string `json:"labels"`
	Annotations map[string]string `json:"annotations"`
	StartsAt    time.Time         `json:"startsAt"`
}

// firing returns count alerts of one rule, each for a pod of its own.
func firing(name, severity string, count int) (all []testAlert) {
	for i := range count {
		all = append(all, testAlert{
			Status: "firing", StartsAt: testStart, Annotations: map[string]string{},
			Labels: map[string]string{"alertname": name, "severity": severity, "pod": fmt.Sprintf("pod-%d", i)},
		})
	}
	return all
}

func resolved(all []testAlert) []testAlert {
	all = slices.Clone(all)
	for i := range all {
		all[i].Status = "resolved"
	}
	return all
}

// post stores a document of Alertmanager, and runs the scheduler.
func (s *simulation) post(all ...[]testAlert) uint64 {
	s.t.Helper()
	document, err := json.Marshal(map[string]any{"version": "4", "groupKey": "g", "alerts": slices.Concat(all...)})
	if err != nil {
		s.t.Fatal(err)
	}
	seq := s.store(hookKey, client.OutgoingMessage{
		Topic: "am", Data: append([]byte("text\n"), document...), Header: nats.Header{bus.OriginalHeader: {strconv.Itoa(len("text\n"))}},
	})
	s.pass(0)
	return seq
}

// act applies an action of ann to the alerts with a name.
func (s *simulation) act(action alerts.Action, name string) {
	for _, m := range s.state.Messages(action, lists.Filter(s.state.Open(), func(a alerts.Alert) bool { return a.Name == name })) {
		s.store(keyFor("ann"), m)
	}
	s.pass(0)
}

// press presses the button of a notification, and returns the names of the alerts that this acknowledges.
func (s *simulation) press(n received) (names []string) {
	s.t.Helper()
	pressed := ntfy.ButtonPress{By: n.to, Button: n.Actions[0].Body}
	payload, ok := s.opts.Ntfy.VerifyButton("alerts", pressed, s.clock)
	if !ok {
		s.t.Fatalf("the button %q is refused", pressed.Button)
	}
	all := s.selectPressed(verifiedPress{pressed, payload}, s.clock)
	for _, m := range s.state.Messages(alerts.Action{Verb: alerts.Ack, By: string(n.to)}, all) {
		s.store(pagerKey, m)
	}
	s.pass(0)
	for _, a := range all {
		names = append(names, a.Name)
	}
	return names
}

// rings returns the notifications that have made a sound on a person's phone.
func (s *simulation) rings(who bus.Handle) []received {
	return lists.Filter(s.received, func(m received) bool { return m.to == who && m.sounds })
}

// last returns the newest notification of a person.
func (s *simulation) last(who bus.Handle) received {
	all := lists.Filter(s.received, func(m received) bool { return m.to == who && !m.isDelete })
	if len(all) == 0 {
		return received{}
	}
	return all[len(all)-1]
}

// wantRings compares the minutes at which a phone has sounded.
func (s *simulation) wantRings(who bus.Handle, want string) {
	s.t.Helper()
	var minutes []string
	for _, m := range s.rings(who) {
		minutes = append(minutes, strconv.FormatFloat(m.at.Sub(testStart).Round(6*time.Second).Minutes(), 'f', -1, 64))
	}
	if got := strings.Join(minutes, " "); got != want {
		s.t.Errorf("the phone of %s sounds in the minutes %q, want %q", who, got, want)
	}
}

func (s *simulation) wantText(who bus.Handle, want string) {
	s.t.Helper()
	if got := s.last(who).Message; got != want {
		s.t.Errorf("the phone of %s shows\n%s\nwant\n%s", who, got, want)
	}
}
