package backup

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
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
	"unibus.internal/internal/appstream"
	"unibus.internal/internal/jsapi"
	"unibus.internal/internal/wildcard"
)

// This file has the requests that a backup or restore makes in an application account. The auth service allows no others.

const (
	// requestTimeout is longer than the 4 s for which nats-server waits for the streams or consumers of a list.
	requestTimeout = 6 * time.Second
	// leaderTimeout is how long a stream or consumer may fail to answer before it counts as unreachable. After a node has frozen, an
	// election takes up to 10 s.
	leaderTimeout = 30 * time.Second
	retryInterval = 250 * time.Millisecond
)

// AccountLogin is the way into a cluster's application accounts.
type AccountLogin struct {
	// Declared returns the accounts of each server that answers, by node.
	Declared func(context.Context) (map[string]sys.AppAccounts, error)
	// Shares returns the shares that any server has. It is nil in a drill.
	Shares func(context.Context) ([]bus.AppShare, error)
	Dial   func(context.Context, bus.AppAccount) (*nats.Conn, error)
	// Replicas returns what each server that answers holds of an account, by node. It is nil in a drill.
	Replicas func(context.Context, bus.AppAccount) (map[string][]appstream.Replica, error)
	// Losses returns what the nodes know to be lost of streams with one replica, by ACCOUNT/STREAM. Only a backup needs it.
	Losses func() map[string]string
}

// AccountReplicas asks the servers of view's cluster for their replicas of an account's streams.
func AccountReplicas(ctx context.Context, view *lease.View, account bus.AppAccount) (map[string][]appstream.Replica, error) {
	nodes, err := view.Nodes(ctx)
	if err != nil {
		return nil, err
	}
	return appstream.ReplicasByNode(ctx, sys.AppSurvey{Conn: view.Config().Conn, Nodes: nodes}, account)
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

var (
	errNoResponse = errors.New("no server responds")
	errNoLeader   = errors.New(whyUnreachable)
)

// streamSettings are the parts of a stream's configuration that decide how it is copied and restored.
type streamSettings struct {
	jsapi.Removal
	Name           string            `json:"name"`
	Storage        string            `json:"storage"`
	Replicas       int               `json:"num_replicas"`
	AllowSchedules bool              `json:"allow_msg_schedules"`
	Mirror         *mirrorOrigin     `json:"mirror"`
	Sources        []json.RawMessage `json:"sources"`

	Subjects       []string          `json:"subjects"`
	FirstSeq       uint64            `json:"first_seq"`
	MaxMessageSize int               `json:"max_msg_size"`
	MaxConsumers   int               `json:"max_consumers"`
	Placement      *json.RawMessage  `json:"placement"`
	Metadata       map[string]string `json:"metadata"`
	ConsumerLimits struct {
		InactiveThreshold int64 `json:"inactive_threshold"`
		MaxAckPending     int   `json:"max_ack_pending"`
	} `json:"consumer_limits"`
}

// replacesMessages reports whether a new message can remove older ones of its subject, as in key-value and object stores.
func (s streamSettings) replacesMessages() bool { return s.MaxPerSubject > 0 || s.AllowRollup }

// removesConsumed reports whether an acknowledgement removes a message.
func (s streamSettings) removesConsumed() bool { return s.Retention != "limits" }

// removesMessages reports whether the stream can lose a message although nobody deletes it.
func (s streamSettings) removesMessages() bool {
	hasLimit := s.MaxAge > 0 || s.MaxBytes > 0 || s.MaxMsgs > 0
	return hasLimit || s.AllowTTL || s.AllowSchedules || s.replacesMessages() || s.removesConsumed()
}

type streamState struct {
	Messages   uint64            `json:"messages"`
	FirstSeq   uint64            `json:"first_seq"`
	LastSeq    uint64            `json:"last_seq"`
	Consumers  int               `json:"consumer_count"`
	Subjects   map[string]uint64 `json:"subjects,omitempty"`
	NumDeleted uint64            `json:"num_deleted,omitempty"`
	Deleted    []uint64          `json:"deleted,omitempty"` // set only if the request asked for them
}

type streamInfo struct {
	Config  streamSettings `json:"config"`
	State   streamState    `json:"state"`
	Created time.Time      `json:"created"`
	Now     time.Time      `json:"ts"`    // by the clock of the server that responds
	Total   int            `json:"total"` // the number of subjects, if the request asked for them
	Cluster struct {
		Leader   string         `json:"leader"`
		Replicas []followerInfo `json:"replicas"`
		Desired  *struct{}      `json:"desired"` // set while the stream is being scaled or moved, or its retention changes
	} `json:"cluster"`
}

// followerInfo is what a stream's leader says about another replica.
type followerInfo struct {
	Node    string `json:"name"`
	Current bool   `json:"current"`
	Offline bool   `json:"offline"`
}

type consumerInfo struct {
	Name   string          `json:"name"`
	Config json.RawMessage `json:"config"`
	consumerState
	Unacknowledged int       `json:"num_ack_pending"`
	Redelivered    int       `json:"num_redelivered"`
	Created        time.Time `json:"created"`
}

// consumerSettings are the parts of a consumer's configuration that decide how it is copied and restored.
type consumerSettings struct {
	Name              string `json:"name"`
	Durable           string `json:"durable_name"`
	InMemory          bool   `json:"mem_storage"`
	InactiveThreshold int64  `json:"inactive_threshold"`

	DeliverPolicy  string    `json:"deliver_policy"`
	StartSeq       uint64    `json:"opt_start_seq"`
	StartTime      time.Time `json:"opt_start_time"`
	Filter         string    `json:"filter_subject"`
	Filters        []string  `json:"filter_subjects"`
	DeliverSubject string    `json:"deliver_subject"`
	AckPolicy      string    `json:"ack_policy"`
	MaxDeliver     int       `json:"max_deliver"`
	MaxAckPending  int       `json:"max_ack_pending"`
	Replicas       int       `json:"num_replicas"`
	PauseUntil     time.Time `json:"pause_until"`
}

func (s consumerSettings) isFiltered() bool {
	return cmp.Or(s.Filter, ">") != ">" || len(s.Filters) > 0
}

func (s consumerSettings) selects(subject string) bool {
	if len(s.Filters) == 0 {
		return wildcard.Matches(cmp.Or(s.Filter, ">"), subject)
	}
	return slices.ContainsFunc(s.Filters, func(filter string) bool { return wildcard.Matches(filter, subject) })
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

// accountLimits holds either the limits of an account, where a negative value means no limit, or the limits that some streams need.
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
	// The server's response that names the subject for the chunks of an upload can arrive before its subscription to that subject.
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
	}
	return decodeResponse(m.Data, into)
}

// decodeResponse returns the error in a response of the JetStream API, and otherwise decodes it unless into is nil.
func decodeResponse(data []byte, into any) error {
	if len(data) == 0 && into == nil {
		return nil
	}
	var failure struct {
		Error *jsapi.Error `json:"error"`
	}
	if err := json.Unmarshal(data, &failure); err != nil {
		return fmt.Errorf("cannot decode the server's response: %w", err)
	}
	if failure.Error != nil {
		return failure.Error
	}
	if into == nil {
		return nil
	}
	return json.Unmarshal(data, into)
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

// query is like call, but repeats the request until there is a leader. The request must therefore change nothing.
func (c *accountClient) query(ctx context.Context, name string, request fields, into any) error {
	return retry(ctx, leaderTimeout, func() error { return c.call(ctx, name, request, into) })
}

// retry repeats attempt until it succeeds, is refused for good, or the time is over. It returns the last error.
func retry(ctx context.Context, timeout time.Duration, attempt func() error) error {
	deadline := time.Now().Add(timeout)
	for {
		err := attempt()
		var refusal *jsapi.Error
		isRefused := errors.As(err, &refusal) && refusal.Code != http.StatusServiceUnavailable
		if err == nil || isRefused || bus.CodeOf(err) == bus.Forbidden || time.Now().After(deadline) {
			return err
		}
		if stream.Pause(ctx, retryInterval) != nil {
			return ctx.Err()
		}
	}
}

// retryEagerly is like retry, for requests about a stream or consumer that is just electing its leader. A request that comes too
// early gets no response at all, so the first attempts have short timeouts.
func retryEagerly(ctx context.Context, timeout time.Duration, attempt func(context.Context) error) error {
	patience := retryInterval / 2
	return retry(ctx, timeout, func() error {
		waiting, cancel := context.WithTimeout(ctx, patience)
		defer cancel()
		patience = min(2*patience, 2*requestTimeout)
		err := attempt(waiting)
		if err != nil && waiting.Err() != nil {
			return errNoResponse
		}
		return err
	})
}

// listing is a list of streams or of consumers.
type listing struct {
	Streams   []streamInfo   `json:"streams"`
	Consumers []consumerInfo `json:"consumers"`
	// Missing names the streams or consumers whose state is unknown. If all nodes of a missing item are known to be down, the item is
	// also in the list, with only its configuration.
	Missing []string `json:"missing"`
	Total   int      `json:"total"`
	Limit   int      `json:"limit"`
}

// isAwaitingLeader reports whether the list lacks a stream or consumer that may still get a leader.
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

// after fills the gaps in l with the items of an earlier list. Only an item that both lists miss stays missing. Programs create,
// scale and delete streams and consumers all the time, so it can happen that no single list is complete.
func (l listing) after(earlier listing) listing {
	for _, s := range earlier.Streams {
		if slices.Contains(l.Missing, s.Config.Name) && !slices.Contains(earlier.Missing, s.Config.Name) {
			l.Streams = slices.DeleteFunc(l.Streams, func(other streamInfo) bool { return other.Config.Name == s.Config.Name })
			l.Streams = append(l.Streams, s)
		}
	}
	for _, c := range earlier.Consumers {
		if slices.Contains(l.Missing, c.Name) {
			l.Consumers = append(l.Consumers, c)
		}
	}
	l.Missing = slices.DeleteFunc(l.Missing, func(name string) bool { return !slices.Contains(earlier.Missing, name) })
	return l
}

// list requests a list until it has every item that existed at the start and still exists, or until deadline has passed. It returns
// an error only if there was no list at all, or the listed stream is gone.
func (c *accountClient) list(ctx context.Context, name string, deadline time.Time) (listing, error) {
	var all *listing
	err := retry(ctx, time.Until(deadline), func() error {
		l, err := c.listOnce(ctx, name)
		if err != nil {
			return err
		}
		isAwaitingLeader := l.isAwaitingLeader()
		if all != nil {
			l = l.after(*all)
		}
		all = &l
		if isAwaitingLeader && len(l.Missing) > 0 {
			return errNoResponse
		}
		return nil
	})
	if all == nil || jsapi.HasErrCode(err, jsapi.CodeStreamNotFound) {
		return listing{}, err
	}
	return *all, ctx.Err()
}

// isListed reports whether the cluster has a stream. It uses the list of streams, because a single server also answers "not found"
// while it starts or is getting a replica.
func (c *accountClient) isListed(ctx context.Context, name string) (bool, error) {
	list, err := c.listOnce(ctx, "STREAM.LIST")
	hasInfo := slices.ContainsFunc(list.Streams, func(s streamInfo) bool { return s.Config.Name == name })
	return hasInfo || slices.Contains(list.Missing, name), err
}

var errStreamDeleted = errors.New("the stream has been deleted")

// waitForLeader returns what the leader of a stream says about it, or errStreamDeleted.
func (c *accountClient) waitForLeader(ctx context.Context, name string) (info streamInfo, err error) {
	isDeleted := false
	err = retryEagerly(ctx, leaderTimeout, func(ctx context.Context) error {
		info = streamInfo{}
		err := c.call(ctx, "STREAM.INFO."+name, nil, &info)
		if jsapi.HasErrCode(err, jsapi.CodeStreamNotFound) {
			isListed, err := c.isListed(ctx, name)
			if err != nil || isListed {
				return errNoLeader
			}
			isDeleted = true
			return nil
		}
		if err == nil && info.Cluster.Leader == "" {
			return errNoLeader
		}
		return err
	})
	if isDeleted {
		return info, errStreamDeleted
	}
	return info, err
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
	if jsapi.HasErrCode(err, jsapi.CodeMessageNotFound) {
		return entry{}, false, nil
	}
	m := response.Message
	return entry{name: m.Subject, nanos: m.Time.UnixNano(), seq: m.Seq, header: m.Header, data: m.Data}, err == nil, err
}
