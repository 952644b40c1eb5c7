package ui

import (
	"bytes"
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
	// maxStreams is the maximum number of browser tabs that can receive events at the same time. A browser opens at most six
	// connections to one address, and the tabs need some of them for requests.
	maxStreams        = 4
	heartbeatInterval = time.Second            // an idle stream sends an event this often
	minEventInterval  = 100 * time.Millisecond // shortest time between two events for one page section
	writeTimeout      = 10 * time.Second
)

// event is one JSON line of the event stream that the server sends to a browser tab.
type event struct {
	Kind  string         `json:"is"` // the part of the page that the event updates
	Data  any            `json:"data,omitempty"`
	Error *errorResponse `json:"fault,omitempty"` // why the data of this part is not available
}

// eventStream sends events to one open browser tab. Each section of the page is produced by its own goroutine, but only the
// HTTP handler's goroutine writes to the connection.
type eventStream struct {
	*server
	ctx                  context.Context // the context of the request
	cancel               context.CancelFunc
	isReplacedByNewerTab bool // set before cancel, if a newer tab has replaced this one
	lines                chan []byte
	workers              sync.WaitGroup
}

// handleEvents serves GET /events, which streams page updates as one JSON object per line until the browser
// disconnects. The query parameter "at" says which view the page shows, such as rooms/ops.
func (s *server) handleEvents(w http.ResponseWriter, r *http.Request) {
	ctx, cancel := context.WithCancel(r.Context())
	stream := &eventStream{server: s, ctx: ctx, cancel: cancel, lines: make(chan []byte)}
	defer stream.workers.Wait()
	defer cancel()
	s.addStream(stream)
	defer s.removeStream(stream)
	s.manager.syncNeeded.notify() // reload the user's rooms

	stream.startView(r.URL.Query().Get("at"))
	controller := http.NewResponseController(w)
	w.Header().Set("Content-Type", "application/x-ndjson")
	write := func(line []byte) bool {
		_ = controller.SetWriteDeadline(time.Now().Add(writeTimeout)) // a suspended tab reads nothing
		_, err := w.Write(line)
		return err == nil && controller.Flush() == nil
	}

	began := time.Now()
	heartbeat := time.NewTicker(heartbeatInterval)
	defer heartbeat.Stop()
	for {
		var line []byte
		select {
		case line = <-stream.lines:
		case <-heartbeat.C:
			// The stream's age tells the page how late its events arrive.
			line = encodeEvent(event{Kind: "beat", Data: time.Since(began).Milliseconds()})
			s.checkAndRenewSession(r) // an open page keeps its session alive; the result isn't needed
		case <-ctx.Done():
			// The stream ends for one of three reasons. In the first two, tell the page:
			//   - "rest": a newer tab has replaced this one. This is the default.
			//   - "end": the web UI is shutting down.
			//   - The connection broke. There is nobody to tell, and the page will reconnect.
			final := event{Kind: "rest"}
			switch {
			case s.runCtx.Err() != nil: // shutting down
				final.Kind = "end"
				if cause := context.Cause(s.runCtx); bus.CodeOf(cause) == bus.Unauthenticated {
					final.Error = newErrorResponse(cause)
				}
			case !stream.isReplacedByNewerTab: // the connection broke
				return
			}
			write(encodeEvent(final))
			return
		}
		if !write(line) {
			return
		}
	}
}

// startView starts the goroutines that send the data for the view named by route, such as "rooms/ops". Each call to
// poll keeps one section of the page up to date.
func (st *eventStream) startView(route string) {
	// Every page shows the header, the firing alerts and the number of access requests.
	st.poll("top", st.dataChanged, heartbeatInterval, st.loadHeader)
	st.poll("fires", st.dataChanged, 10*time.Second, st.loadFiringAlerts) // the firing alerts
	st.poll("requests", st.accessChanged, accessRequestInterval, st.loadAccessRequests)

	page, rest, _ := strings.Cut(route, "/")
	switch page {
	case "rooms":
		roomName, subview, _ := strings.Cut(rest, "/")
		position, _ := strconv.ParseUint(subview, 10, 64) // 0 unless the route names a message
		if id, err := bus.ParseRoomID(roomName); err == nil {
			st.workers.Go(func() { st.streamMessages(id, position) })
			st.startInspector(id, subview)
			st.poll("room", st.accessChanged, 10*time.Second,
				func(ctx context.Context) (any, error) { return st.loadRoomPage(ctx, id) })
			st.poll("presence", st.accessChanged, 10*time.Second,
				func(ctx context.Context) (any, error) { return st.loadPresence(ctx, id) })
		}
	case "cluster":
		st.poll("cluster", st.dataChanged, heartbeatInterval,
			func(context.Context) (any, error) { return st.monitor.currentView(), nil })
		st.poll("queue-attention", &st.queues.changed, queuePollInterval, st.loadQueueAttention)
		st.poll("account-attention", st.accessChanged, 2*accountPollInterval, st.loadAccountAttention)
		if st.manager.isAdminOrAuditor() {
			st.poll("on", st.accessChanged, 3*time.Second, st.loadConnectedUsers)            // who is connected
			st.poll("foreign-rooms", st.accessChanged, 30*time.Second, st.countForeignRooms) // rooms that the user isn't a member of
		}
	case "people":
		if !st.manager.isAdminOrAuditor() {
			st.poll("mine", st.accessChanged, 15*time.Second, st.loadOwnAccess)
			st.startDiagnosis(st.API.Key().NKey())
			break
		}
		if rest == "" {
			st.poll("people", st.accessChanged, 5*time.Second, st.loadUsersPage)
			st.poll("activity", st.accessChanged, 5*time.Second, st.loadUserActivity)
			break
		}
		st.poll("person", st.accessChanged, 10*time.Second,
			func(ctx context.Context) (any, error) { return st.loadUserPage(ctx, rest) })
		st.startDiagnosis(rest)
	case "happened": // the audit log
		interval := 5 * time.Second
		if !st.manager.isAdminOrAuditor() { // needs one request per room
			interval = 30 * time.Second
		}
		st.poll("happened", st.accessChanged, interval, func(ctx context.Context) (any, error) { return st.loadAuditPage(ctx, rest) })
	default:
		st.startConsoleView(page, rest)
	}
}

// startConsoleView starts sending the data for the pages about queues, accounts, fleets, connections and the room
// directory. rest is the part of the route after the page name.
func (st *eventStream) startConsoleView(page, rest string) {
	switch {
	case page == "queues" && rest != "":
		st.poll("queue", &st.queues.changed, queuePollInterval,
			func(ctx context.Context) (any, error) { return st.loadQueuePage(ctx, rest) })
	case page == "queues":
		st.poll(page, &st.queues.changed, queuePollInterval,
			func(ctx context.Context) (any, error) { return st.loadQueuesPage(ctx) })
	case page == "accounts" && rest != "":
		st.startAccountView(rest)
	case page == "accounts":
		st.poll(page, st.accessChanged, accountPollInterval,
			func(ctx context.Context) (any, error) { return st.loadAccountsPage(ctx) })
		if st.manager.isAdminOrAuditor() {
			st.poll("issuers", st.accessChanged, 2*accountPollInterval, st.loadIssuers)
		}
	case !st.manager.isAdminOrAuditor(): // the pages below would be rejected, and the audit log would record each request
	case page == "fleets":
		st.poll(page, st.accessChanged, 5*time.Second, st.loadFleetsPage)
	case page == "connections":
		st.poll(page, st.accessChanged, 3*time.Second,
			func(ctx context.Context) (any, error) { return st.loadConnections(ctx, bus.ConnectionQuery{}) })
	case page == "directory":
		st.poll(page, st.accessChanged, 10*time.Second,
			func(ctx context.Context) (any, error) { return st.loadDirectory(ctx, rest) })
	}
}

func (st *eventStream) startDiagnosis(user string) {
	st.poll("diagnosis", st.accessChanged, 5*time.Second,
		func(ctx context.Context) (any, error) { return st.loadDiagnosis(ctx, user) })
}

// startAccountView starts sending the data for an application account's page, or for a stream's if route is
// ACCOUNT/STREAM. The tabs of an account's page have the route ACCOUNT//TAB.
func (st *eventStream) startAccountView(route string) {
	name, rest, _ := strings.Cut(route, "/")
	account := bus.AppAccount(name)
	stream, tab, _ := strings.Cut(rest, "/")

	// Nobody announces a change to the user's grant, which decides what these pages load and offer.
	pollWithStanding := func(section string, load func(context.Context) (any, error)) {
		st.poll(section, st.accessChanged, accountPollInterval, func(ctx context.Context) (any, error) {
			if _, err := st.manager.refreshMe(ctx); err != nil {
				return nil, err
			}
			return load(ctx)
		})
	}
	if stream != "" {
		pollWithStanding("stream", func(ctx context.Context) (any, error) { return st.loadStreamPage(ctx, account, stream) })
		return
	}

	pollWithStanding("account", func(ctx context.Context) (any, error) { return st.loadAccountPage(ctx, account, tab) })
	st.poll("account-figures", st.accessChanged, accountPollInterval,
		func(ctx context.Context) (any, error) { return st.loadAccountStats(ctx, account) })
}

func encodeEvent(e event) []byte {
	line, err := json.Marshal(e)
	if err != nil { // report the failure instead of sending nothing
		line, _ = json.Marshal(event{Kind: e.Kind, Error: newErrorResponse(bus.E(bus.Internal, "cannot encode the data: %w", err))})
	}
	return append(line, '\n')
}

// addStream registers a browser tab's event stream, and evicts the oldest one if there are more than maxStreams.
func (s *server) addStream(st *eventStream) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.streams = append(s.streams, st)
	if len(s.streams) > maxStreams {
		s.streams[0].isReplacedByNewerTab = true
		s.streams[0].cancel()
		s.streams = s.streams[1:]
	}
	s.monitor.setOpenTabs(len(s.streams))
}

func (s *server) removeStream(st *eventStream) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.streams = slices.DeleteFunc(s.streams, func(x *eventStream) bool { return x == st })
	s.monitor.setOpenTabs(len(s.streams))
}

// send queues an event for writing to the browser. It returns false if the stream has ended.
func (st *eventStream) send(e event) bool { return st.sendLine(encodeEvent(e)) }

func (st *eventStream) sendLine(line []byte) bool {
	select {
	case st.lines <- line:
		return true
	case <-st.ctx.Done():
		return false
	}
}

// poll starts a goroutine that keeps one section of the page up to date. It calls fetch at every interval and whenever
// changed is notified, and sends the result to the browser if it differs from the previous one. The lists
// that fetch reads through st.API are read again only when they have changed: see reuseList.
func (st *eventStream) poll(section string, changed *notifier, interval time.Duration, fetch func(context.Context) (any, error)) {
	st.workers.Go(func() {
		var lastSent []byte
		var lists *refresh
		wasNotified := false
		tick := time.NewTicker(interval)
		defer tick.Stop()

		for {
			wake := changed.changed()
			ctx, cancel := context.WithTimeout(st.ctx, requestTimeout)
			ctx, lists = startRefresh(ctx, st.API.Client, lists)
			lists.followsAction = wasNotified
			data, err := fetch(ctx)
			cancel()
			if st.ctx.Err() != nil {
				return
			}

			e := event{Kind: section, Data: data}
			if err != nil {
				e = event{Kind: section, Error: newErrorResponse(err)}
			}
			if line := encodeEvent(e); !bytes.Equal(line, lastSent) {
				lastSent = line
				if !st.sendLine(line) {
					return
				}
			}

			select {
			case <-wake:
				wasNotified = true
			case <-tick.C:
				wasNotified = false
			case <-st.ctx.Done():
				return
			}
			if !st.throttle() {
				return
			}
		}
	})
}

// throttle sleeps for minEventInterval, to limit how often a section of the page is recomputed while its data keeps changing.
// It returns false if the stream has ended.
func (st *eventStream) throttle() bool {
	select {
	case <-time.After(minEventInterval):
		return true
	case <-st.ctx.Done():
		return false
	}
}
