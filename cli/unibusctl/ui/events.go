package ui

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"unibus.internal/bus"
)

const (
	// mostStreams is how many pages can receive events at the same time. A browser
	// opens at most six connections to one address, and the pages need some of them
	// for requests.
	mostStreams = 4
	beat        = time.Second            // an idle stream sends an event this often
	breath      = 100 * time.Millisecond // shortest time between two events of one part
	mostAtOnce  = 30                     // new messages in one event
	writeWithin = 10 * time.Second
)

// event is one line of the stream that a page receives.
type event struct {
	Is    string `json:"is"` // the part of the page that the event updates
	Data  any    `json:"data,omitempty"`
	Fault *fault `json:"fault,omitempty"` // why the data of this part is not available
}

// stream sends events to one open page. Each part of the page has its own goroutine.
// Only the goroutine of the request writes.
type stream struct {
	*server
	ctx   context.Context //nolint:containedctx // the context of the request
	end   context.CancelFunc
	rests bool // set before cancel, if a newer tab has replaced this one
	lines chan []byte
	parts sync.WaitGroup
}

// events answers GET /events with one JSON object per line, until the page closes the
// connection. The query parameter "at" says which view the page shows, such as
// rooms/ops.
func (s *server) events(w http.ResponseWriter, r *http.Request) {
	ctx, end := context.WithCancel(r.Context())
	st := &stream{server: s, ctx: ctx, end: end, lines: make(chan []byte)}
	defer st.parts.Wait()
	defer end()
	s.join(st)
	defer s.leave(st)
	s.talk.again.ring()

	st.show(r.URL.Query().Get("at"))
	out := http.NewResponseController(w)
	w.Header().Set("Content-Type", "application/x-ndjson")
	w.Header().Set("Proof", s.proof)
	write := func(line []byte) bool {
		_ = out.SetWriteDeadline(time.Now().Add(writeWithin)) // a suspended tab reads nothing
		_, err := w.Write(line)
		return err == nil && out.Flush() == nil
	}
	silence := time.NewTicker(beat)
	defer silence.Stop()
	for {
		var line []byte
		select {
		case line = <-st.lines:
		case <-silence.C:
			line = []byte("{\"is\":\"beat\"}\n")
			s.admitted(r) // renews the session's idle timeout
		case <-ctx.Done():
			last := event{Is: "rest"}
			switch {
			case s.end.Err() != nil:
				last.Is = "end"
				if why := context.Cause(s.end); bus.CodeOf(why) == bus.Unauthenticated {
					last.Fault = faultOf(why)
				}
			case !st.rests: // the connection has broken: the page makes another one
				return
			}
			write(encoded(last))
			return
		}
		if !write(line) {
			return
		}
	}
}

// startView starts the goroutines that send the sections of a view.
func (st *stream) show(at string) {
	st.poll("top", st.dataChanged, beat, st.top)
	st.poll("fires", st.dataChanged, 10*time.Second, st.fires)
	page, rest, _ := strings.Cut(at, "/")
	switch page {
	case "rooms":
		rest, from, _ := strings.Cut(rest, "/")
		place, _ := strconv.ParseUint(from, 10, 64)
		if id, err := bus.ParseRoomID(rest); err == nil {
			st.parts.Go(func() { st.listen(id, place) })
			st.poll("room", st.accessChanged, 10*time.Second, func(ctx context.Context) (any, error) { return st.about(ctx, id) })
		}
	case "cluster":
		st.poll("cluster", st.dataChanged, beat, func(context.Context) (any, error) { return st.watch.picture(), nil })
		if st.talk.admin() {
			st.poll("on", st.accessChanged, 3*time.Second, st.guests)
		}
	case "people":
		if !st.talk.admin() {
			st.poll("mine", st.accessChanged, 15*time.Second, st.mine)
			break
		}
		st.poll("people", st.accessChanged, 5*time.Second, st.everybody)
		if rest != "" {
			st.poll("person", st.accessChanged, 10*time.Second, func(ctx context.Context) (any, error) { return st.API.User(ctx, rest) })
		}
	case "happened":
		if when, user, room, err := st.asked(rest); err == nil {
			every := 5 * time.Second
			if !st.talk.admin() { // needs one request per room
				every = 30 * time.Second
			}
			st.poll("happened", st.accessChanged, every, func(ctx context.Context) (any, error) { return st.story(ctx, when(), user, room) })
		} else {
			st.parts.Go(func() { st.send(event{Is: "happened", Fault: faultOf(err)}) })
		}
	}
}

func encoded(e event) []byte {
	line, err := json.Marshal(e)
	if err != nil { // report the failure instead of sending nothing
		line, _ = json.Marshal(event{Is: e.Is, Fault: faultOf(bus.E(bus.Internal, "this cannot be shown: %w", err))})
	}
	return append(line, '\n')
}

// addStream registers a stream, and evicts the oldest one if there are more than maxStreams.
func (s *server) join(st *stream) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.streams = append(s.streams, st); len(s.streams) > mostStreams {
		s.streams[0].rests = true
		s.streams[0].end()
		s.streams = s.streams[1:]
	}
	s.watch.watched(len(s.streams))
}

func (s *server) leave(st *stream) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.streams = slices.DeleteFunc(s.streams, func(x *stream) bool { return x == st })
	s.watch.watched(len(s.streams))
}

// send passes an event to the goroutine that writes. It returns false when the stream
// has ended.
func (st *stream) send(e event) bool { return st.line(encoded(e)) }

func (st *stream) line(line []byte) bool {
	select {
	case st.lines <- line:
		return true
	case <-st.ctx.Done():
		return false
	}
}

// poll calls fetch at every interval, and whenever changed is notified. It sends the result as an event for that
// section if it differs from the previous one.
func (st *stream) poll(part string, changed *bell, every time.Duration, ask func(context.Context) (any, error)) {
	st.parts.Go(func() {
		var last []byte
		tick := time.NewTicker(every)
		defer tick.Stop()
		for {
			rings := changed.rings()
			ctx, cancel := context.WithTimeout(st.ctx, askWithin)
			data, err := ask(ctx)
			cancel()
			if st.ctx.Err() != nil {
				return
			}
			e := event{Is: part, Data: data}
			if err != nil {
				e = event{Is: part, Fault: faultOf(err)}
			}
			if line := encoded(e); !bytes.Equal(line, last) {
				if last = line; !st.line(line) {
					return
				}
			}
			select {
			case <-rings:
			case <-tick.C:
			case <-st.ctx.Done():
				return
			}
			if !st.rest() {
				return
			}
		}
	})
}

// rest waits for minEventInterval, which limits how often a part is computed while data changes
// all the time. It returns false when the stream has ended.
func (st *stream) rest() bool {
	select {
	case <-time.After(breath):
		return true
	case <-st.ctx.Done():
		return false
	}
}

// said is an event with messages of a room.
type said struct {
	Messages []message `json:"messages"`
	Fresh    bool      `json:"fresh,omitempty"`  // the messages replace all that the page has
	Read     uint64    `json:"read,omitempty"`   // with Reset: the position up to which the user has read
	More     bool      `json:"more,omitempty"`   // with Reset: there are older messages
	Again    bool      `json:"again,omitempty"`  // with Reset: the page has the room already, and has missed messages
	Later    bool      `json:"later,omitempty"`  // with Reset: there are newer messages, after these
	At       uint64    `json:"at,omitempty"`     // with Reset: the message to show first; 0: the newest
	Unseen   uint64    `json:"unseen,omitempty"` // with Reset: the first unread message
	Draft    string    `json:"draft,omitempty"`  // with Reset: the user's unsent draft
	Missed   string    `json:"missed,omitempty"` // why messages before these are missing
	Hidden   []uint64  `json:"hidden,omitempty"` // sequence numbers of earlier messages that were deleted since
}

// streamMessages sends a room's messages: first the existing ones around position, or around the first unread
// one, and then each new one. After an error it starts over.
func (st *stream) listen(id bus.RoomID, place uint64) {
	var r *room
	var n uint64 // number of the newest message that the page has
	hidden := 0  // number of deletions already sent
	var known string
	for {
		rings := st.dataChanged.rings()
		now, err := st.talk.find(id)
		out := said{Fresh: now != r}
		if err == nil && !out.Fresh {
			var missed string
			out.Messages, out.Fresh, missed = st.talk.since(r, n)
			if out.Fresh && !r.Durable() {
				out.Missed = "messages came faster than this page could show them"
			}
			if missed != known {
				known, out.Missed = missed, missed
			}
		}
		if err == nil && out.Fresh {
			if now != r {
				_, _, known = st.talk.since(now, 0)
				out.Missed = known
			}
			out, n, err = st.begin(now, out.Missed, place, now == r)
		}
		if err != nil {
			r = nil // the next attempt starts from the beginning
			if !st.send(event{Is: "said", Fault: faultOf(err)}) {
				return
			}
		} else {
			r = now
			if len(out.Messages) > 0 {
				st.talk.name(st.ctx, r, out.Messages)
				n = max(n, out.Messages[len(out.Messages)-1].N)
			}
			if out.Fresh {
				hidden = 0
			}
			out.Hidden = st.talk.hiddenSince(r, hidden)
			hidden += len(out.Hidden)
			if (out.Fresh || len(out.Messages) > 0 || len(out.Hidden) > 0 || out.Missed != "") && !st.say(out) {
				return
			}
		}
		var again <-chan time.Time
		if err != nil {
			again = time.After(2 * time.Second)
		}
		select {
		case <-rings:
		case <-again:
		case <-st.ctx.Done():
			return
		}
		if !st.rest() {
			return
		}
	}
}

// sendBatch sends new messages in small chunks, because the browser cannot paint while it processes one.
func (st *stream) say(out said) bool {
	for ; !out.Fresh && len(out.Messages) > mostAtOnce; out.Messages = out.Messages[mostAtOnce:] {
		if !st.send(event{Is: "said", Data: said{Messages: out.Messages[:mostAtOnce]}}) {
			return false
		}
	}
	return st.send(event{Is: "said", Data: out})
}

// begin returns the messages that a page shows first, or the newest ones if it shows the room
// again. n is the number of the newest message that this process had received before.
func (st *stream) begin(r *room, missed string, place uint64, again bool) (out said, n uint64, err error) {
	ctx, cancel := context.WithTimeout(st.ctx, askWithin)
	defer cancel()
	n, read, news := st.talk.standing(r)
	out = said{Fresh: true, Again: again, Read: read, Missed: missed, Draft: st.places.draft(r.ID())}
	if !again {
		out.At, out.Unseen = cmp.Or(place, news), news
	}
	if !r.Durable() {
		out.Messages, _, _ = st.talk.since(r, 0)
		return out, n, nil
	}
	if out.At != 0 {
		out.Messages, out.Later, err = st.talk.around(ctx, r, out.At, pageSize/3)
		out.More = out.At > pageSize/3
	}
	if len(out.Messages) == 0 && err == nil {
		out.At, out.Later = 0, false
		out.Messages, out.More, err = st.talk.history(ctx, r, 0)
	}
	return out, n, err
}
