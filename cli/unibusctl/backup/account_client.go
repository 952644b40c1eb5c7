package backup

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/lease"
	"unibus.internal/bus/stream"
	"unibus.internal/bus/sys"
)

// This file has the requests that a backup or restore makes in an application account. The auth service allows no others.

const (
	// requestTimeout is longer than the 4 s for which nats-server waits for the streams or consumers of a list.
	requestTimeout = 6 * time.Second
	// leaderTimeout is how long something may be without an answer before it counts as unreachable. After a node has frozen, an
	// election takes up to 10 s.
	leaderTimeout = 30 * time.Second
	retryInterval = 250 * time.Millisecond
	// chunkTimeout limits the wait for the next piece of a snapshot.
	chunkTimeout = 15 * time.Second
	// snapshotWindow is how much of a snapshot may be on its way. The connection's pings wait behind it.
	snapshotWindow = 1 << 20
)

// The codes of nats-server's errors.
const (
	codeNoMessage    = 10037
	codeNoStream     = 10059
	codeStreamExists = 10130
)

// AccountLogin is the way into a cluster's application accounts.
type AccountLogin struct {
	// Declared returns the accounts of each server that answers, by node.
	Declared func(context.Context) (map[string]sys.AppAccounts, error)
	Dial     func(context.Context, bus.AppAccount) (*nats.Conn, error)
}

// DeclaredAccounts asks the servers of view's cluster for their application accounts.
func DeclaredAccounts(ctx context.Context, view *lease.View) (byNode map[string]sys.AppAccounts, err error) {
	err = retry(ctx, leaderTimeout, func() error {
		nodes, err := view.Nodes(ctx)
		if err != nil {
			return err
		}
		if byNode, err = sys.RequestAppAccounts(ctx, view.Config().Conn, nodes); len(byNode) == 0 {
			return cmp.Or(err, errNoResponse)
		}
		return nil
	})
	if err != nil {
		return nil, bus.E(bus.Unavailable, "cannot list the application accounts: %w", err).WithHint("unibusctl cluster status")
	}
	return byNode, nil
}

// apiError is a refusal by JetStream.
type apiError struct {
	Status      int    `json:"code"`
	Code        int    `json:"err_code"`
	Description string `json:"description"`
}

func (e *apiError) Error() string { return e.Description }

func hasCode(err error, code int) bool {
	var refusal *apiError
	return errors.As(err, &refusal) && refusal.Code == code
}

var errNoResponse = errors.New("no server responds")

// streamSettings are the parts of a stream's configuration that decide how it is copied.
type streamSettings struct {
	Name           string            `json:"name"`
	Storage        string            `json:"storage"`
	Retention      string            `json:"retention"`
	Replicas       int               `json:"num_replicas"`
	MaxAge         int64             `json:"max_age"`
	MaxBytes       int64             `json:"max_bytes"`
	MaxMessages    int64             `json:"max_msgs"`
	MaxPerSubject  int64             `json:"max_msgs_per_subject"`
	AllowRollup    bool              `json:"allow_rollup_hdrs"`
	AllowTTL       bool              `json:"allow_msg_ttl"`
	AllowSchedules bool              `json:"allow_msg_schedules"`
	Mirror         *struct{}         `json:"mirror"`
	Sources        []json.RawMessage `json:"sources"`
}

// replacesMessages reports whether a new message can remove older ones of its subject, as in key-value and object stores.
func (s streamSettings) replacesMessages() bool { return s.MaxPerSubject > 0 || s.AllowRollup }

// removesConsumed reports whether an acknowledgement removes a message.
func (s streamSettings) removesConsumed() bool { return s.Retention != "limits" }

// removesMessages reports whether the stream can lose a message although nobody deletes it.
func (s streamSettings) removesMessages() bool {
	hasLimit := s.MaxAge > 0 || s.MaxBytes > 0 || s.MaxMessages > 0
	return hasLimit || s.AllowTTL || s.AllowSchedules || s.replacesMessages() || s.removesConsumed()
}

type streamState struct {
	Messages  uint64            `json:"messages"`
	FirstSeq  uint64            `json:"first_seq"`
	LastSeq   uint64            `json:"last_seq"`
	Consumers int               `json:"consumer_count"`
	Subjects  map[string]uint64 `json:"subjects,omitempty"`
}

type streamInfo struct {
	Config  streamSettings `json:"config"`
	State   streamState    `json:"state"`
	Total   int            `json:"total"` // of subjects, if they were requested
	Cluster struct {
		Leader   string `json:"leader"`
		Replicas []struct {
			Current bool   `json:"current"`
			Lag     uint64 `json:"lag"`
		} `json:"replicas"`
	} `json:"cluster"`
}

type consumerInfo struct {
	Name   string          `json:"name"`
	Config json.RawMessage `json:"config"`
	consumerState
	Unacknowledged int `json:"num_ack_pending"`
}

// consumerSettings are the parts of a consumer's configuration that say how long it lasts.
type consumerSettings struct {
	Name              string `json:"name"`
	Durable           string `json:"durable_name"`
	InMemory          bool   `json:"mem_storage"`
	InactiveThreshold int64  `json:"inactive_threshold"`
}

func settingsOf(config json.RawMessage) (s consumerSettings) {
	_ = json.Unmarshal(config, &s) // it is part of a response or record that was decoded
	return s
}

// isTransient reports whether a consumer is of the kind that client libraries make to watch or to read, and make again if it is gone.
func (s consumerSettings) isTransient() bool { return s.Durable == "" && s.InMemory }

// accountUsage is what $JS.API.INFO says about an account.
type accountUsage struct {
	Stored   int64         `json:"storage"`          // with all replicas
	Reserved int64         `json:"reserved_storage"` // for one replica of each stream
	Streams  int64         `json:"streams"`
	Limits   accountLimits `json:"limits"`
}

// accountLimits are limits, of which a negative one allows everything, or what streams need of them.
type accountLimits struct {
	Disk      int64 `json:"max_storage"`
	Streams   int64 `json:"max_streams"`
	Consumers int64 `json:"max_consumers"`
}

// accountClient makes requests in one account. It logs in again when its node is lost. It is safe for concurrent use.
type accountClient struct {
	account bus.AppAccount
	login   AccountLogin

	mu sync.Mutex
	nc *nats.Conn
}

func (c *accountClient) conn(ctx context.Context) (*nats.Conn, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.nc != nil && !c.nc.IsClosed() {
		return c.nc, nil
	}
	nc, err := c.login.Dial(ctx, c.account)
	if err == nil {
		c.nc = nc
	}
	return nc, err
}

func (c *accountClient) close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.nc != nil {
		c.nc.Close()
	}
}

// send makes one request, and decodes the response unless into is nil.
func (c *accountClient) send(ctx context.Context, subject string, body []byte, into any, timeout time.Duration) error {
	nc, err := c.conn(ctx)
	if err != nil {
		return err
	}
	waiting, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	var m *nats.Msg
	// The server's invitation to upload a stream can arrive before its subscription to the chunks.
	err = stream.RetryWithoutResponders(waiting, func() (err error) {
		m, err = nc.RequestWithContext(waiting, subject, body)
		return err
	})
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, nats.ErrNoResponders):
		return errNoResponse
	case err != nil:
		return err
	case len(m.Data) == 0 && into == nil:
		return nil
	}
	var failure struct {
		Error *apiError `json:"error"`
	}
	if err := json.Unmarshal(m.Data, &failure); err != nil {
		return fmt.Errorf("cannot decode the server's response: %w", err)
	}
	if failure.Error != nil {
		return failure.Error
	}
	if into == nil {
		return nil
	}
	return json.Unmarshal(m.Data, into)
}

// fields is the body of a request.
type fields map[string]any

// call makes one request to the JetStream API.
func (c *accountClient) call(ctx context.Context, name string, request fields, into any) (err error) {
	var body []byte
	if request != nil {
		if body, err = json.Marshal(request); err != nil {
			return err
		}
	}
	return c.send(ctx, "$JS.API."+name, body, into, requestTimeout)
}

// query is call for a request that changes nothing, and so can be repeated until there is a leader.
func (c *accountClient) query(ctx context.Context, name string, request fields, into any) error {
	return retry(ctx, leaderTimeout, func() error { return c.call(ctx, name, request, into) })
}

// retry repeats attempt until it succeeds, is refused for good, or the time is over. It returns the last error.
func retry(ctx context.Context, timeout time.Duration, attempt func() error) error {
	deadline := time.Now().Add(timeout)
	for {
		err := attempt()
		var refusal *apiError
		isRefused := errors.As(err, &refusal) && refusal.Status != http.StatusServiceUnavailable
		if err == nil || isRefused || bus.CodeOf(err) == bus.Forbidden || time.Now().After(deadline) {
			return err
		}
		if stream.Pause(ctx, retryInterval) != nil {
			return ctx.Err()
		}
	}
}

// listing is a list of streams or of consumers.
type listing struct {
	Streams   []streamInfo   `json:"streams"`
	Consumers []consumerInfo `json:"consumers"`
	// Missing names those whose state is unknown. If all their nodes are known to be down, they are also in the list, with only
	// their configuration.
	Missing []string `json:"missing"`
	Total   int      `json:"total"`
	Limit   int      `json:"limit"`
}

// isAwaitingLeader reports whether something is missing that may yet get a leader.
func (l listing) isAwaitingLeader() bool { return len(l.Streams)+len(l.Consumers) < l.Total }

func (c *accountClient) listOnce(ctx context.Context, name string) (all listing, err error) {
	for offset := 0; ; {
		var page listing
		if err := c.call(ctx, name, fields{"offset": offset}, &page); err != nil {
			return all, err
		}
		all.Streams = append(all.Streams, page.Streams...)
		all.Consumers = append(all.Consumers, page.Consumers...)
		all.Missing = append(all.Missing, page.Missing...)
		all.Total = page.Total
		offset += page.Limit
		if offset >= page.Total || page.Limit <= 0 {
			return all, nil
		}
	}
}

// list requests a list until it is complete or deadline has passed. It returns an error only if there was no list at all.
func (c *accountClient) list(ctx context.Context, name string, deadline time.Time) (listing, error) {
	var latest *listing
	err := retry(ctx, time.Until(deadline), func() error {
		l, err := c.listOnce(ctx, name)
		if err != nil {
			return err
		}
		latest = &l
		if l.isAwaitingLeader() {
			return errNoResponse
		}
		return nil
	})
	if latest == nil {
		return listing{}, err
	}
	return *latest, ctx.Err()
}

// subjects returns the subjects of a stream's messages, and its last sequence at about that time.
func (c *accountClient) subjects(ctx context.Context, name string) (subjects []string, last uint64, err error) {
	for {
		var page streamInfo
		if err := c.query(ctx, "STREAM.INFO."+name, fields{"subjects_filter": ">", "offset": len(subjects)}, &page); err != nil {
			return nil, 0, err
		}
		subjects = slices.AppendSeq(subjects, maps.Keys(page.State.Subjects))
		if len(page.State.Subjects) == 0 || len(subjects) >= page.Total {
			return subjects, page.State.LastSeq, nil
		}
	}
}

// message returns the message that request selects. It reports false if there is none.
func (c *accountClient) message(ctx context.Context, name string, request fields) (entry, bool, error) {
	var response struct {
		Message struct {
			Subject string    `json:"subject"`
			Seq     uint64    `json:"seq"`
			Header  []byte    `json:"hdrs"`
			Data    []byte    `json:"data"`
			Time    time.Time `json:"time"`
		} `json:"message"`
	}
	err := c.query(ctx, "STREAM.MSG.GET."+name, request, &response)
	if hasCode(err, codeNoMessage) {
		return entry{}, false, nil
	}
	m := response.Message
	return entry{name: m.Subject, nanos: m.Time.UnixNano(), seq: m.Seq, header: m.Header, data: m.Data}, err == nil, err
}

// snapshotStart is a stream at the beginning of its snapshot.
type snapshotStart struct {
	Config json.RawMessage `json:"config"`
	State  streamState     `json:"state"`
}

// snapshot calls each for the messages of a stream, up to its present last one. A message that is removed before its turn is
// not among them.
//
// It leaves out the consumers, because one that does not answer would make the server abort the snapshot.
func (c *accountClient) snapshot(ctx context.Context, name string, each func(entry) error) (start snapshotStart, err error) {
	nc, err := c.conn(ctx)
	if err != nil {
		return start, err
	}
	sub, err := nc.SubscribeSync(nc.NewInbox())
	if err != nil {
		return start, err
	}
	defer sub.Unsubscribe() //nolint:errcheck // only fails on a closed connection
	request := fields{"deliver_subject": sub.Subject, "no_consumers": true, "window_size": snapshotWindow}
	if err := c.call(ctx, "STREAM.SNAPSHOT."+name, request, &start); err != nil {
		return start, err
	}
	chunks := &chunkReader{ctx: ctx, sub: sub}
	if err := readArchive(chunks, each); err != nil {
		return start, err
	}
	_, _ = io.Copy(io.Discard, chunks) // the server would log a failure if nobody took its last words
	return start, nil
}

// chunkReader reads the messages in which a snapshot arrives, and acknowledges them.
type chunkReader struct {
	ctx     context.Context
	sub     *nats.Subscription
	unread  []byte
	isEnded bool
}

func (r *chunkReader) Read(p []byte) (int, error) {
	if len(r.unread) == 0 {
		if err := r.receive(); err != nil {
			return 0, err
		}
	}
	n := copy(p, r.unread)
	r.unread = r.unread[n:]
	return n, nil
}

func (r *chunkReader) receive() error {
	if r.isEnded {
		return io.EOF
	}
	ctx, cancel := context.WithTimeout(r.ctx, chunkTimeout)
	defer cancel()
	m, err := r.sub.NextMsgWithContext(ctx)
	if errors.Is(err, context.DeadlineExceeded) {
		return errNoResponse
	}
	if err != nil {
		return err
	}
	if len(m.Data) == 0 {
		r.isEnded = true
		if why := m.Header.Get("Description"); why != "" {
			return errors.New(why)
		}
		return io.EOF
	}
	r.unread = m.Data
	if m.Reply == "" {
		return nil
	}
	return m.Respond(nil)
}
