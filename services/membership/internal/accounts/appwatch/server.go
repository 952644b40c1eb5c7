package appwatch

import (
	"context"
	"errors"
	"net/http"
	"net/url"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/jsapi"
	"unibus.internal/internal/natsd/sys"
)

// maxResponseBytes bounds what a node reads of one account. It suffices for about 40,000 consumers with ordinary settings.
const maxResponseBytes = 64 << 20

// serverAccount is one account in the server's /jsz response.
type serverAccount struct {
	Name    string         `json:"name"`
	Disk    int64          `json:"storage"` // on all servers, as far as this one has heard
	Memory  int64          `json:"memory"`
	Streams []serverStream `json:"stream_detail"`
}

type serverStream struct {
	Name    string        `json:"name"`
	Created time.Time     `json:"created"`
	Group   jsapi.Cluster `json:"cluster"`
	Config  struct {
		jsapi.Removal
		Storage           string   `json:"storage"`
		Replicas          int      `json:"num_replicas"`
		Sealed            bool     `json:"sealed"`
		IsCounter         bool     `json:"allow_msg_counter"`
		RefusesPerSubject bool     `json:"discard_new_per_subject"`
		Metadata          metadata `json:"metadata"`

		Sources []serverSource `json:"sources"`
	} `json:"config"`
	State     jsapi.StreamState `json:"state"`
	Consumers []serverConsumer  `json:"consumer_detail"`
	Mirror    *serverOrigin     `json:"mirror"` // only the leader reports its origins
	Sources   []serverOrigin    `json:"sources"`
}

func (s *serverStream) hasLimits() bool {
	return s.Config.MaxAge > 0 || s.Config.MaxMsgs > 0 || s.Config.MaxBytes > 0
}

// removesOnAck reports whether an acknowledgement can remove a message.
func (s *serverStream) removesOnAck() bool { return s.Config.Retention != "limits" }

// serverSource is the configuration of a source.
type serverSource struct {
	Name     string          `json:"name"`
	External *jsapi.External `json:"external"`
	StartSeq uint64          `json:"opt_start_seq"`
}

type serverOrigin struct {
	Name     string          `json:"name"`
	External *jsapi.External `json:"external"`
	Seq      uint64          `json:"seq"` // of a source: the last message that was copied
	Lag      uint64          `json:"lag"`
	Silence  time.Duration   `json:"active"` // negative if this server has never heard from the origin
	Error    struct {
		Code int `json:"err_code"` // the description isn't decoded, because it can contain a subject
	} `json:"error"`
}

type serverConsumer struct {
	Name    string        `json:"name"`
	Created time.Time     `json:"created"`
	Group   jsapi.Cluster `json:"cluster"`
	Config  struct {
		Durable           isPresent     `json:"durable_name"`
		Push              isPresent     `json:"deliver_subject"`
		InactiveThreshold time.Duration `json:"inactive_threshold"`
		AckWait           time.Duration `json:"ack_wait"`
		AckPolicy         string        `json:"ack_policy"`
		DeliverPolicy     string        `json:"deliver_policy"`
		MaxDeliver        int           `json:"max_deliver"`
		Filter            isPresent     `json:"filter_subject"`
		Filters           []isPresent   `json:"filter_subjects"`
		Metadata          metadata      `json:"metadata"`
		MaxUnacked        int           `json:"max_ack_pending"`
	} `json:"config"`
	Delivered    serverPosition `json:"delivered"`
	AckFloor     serverPosition `json:"ack_floor"`
	Unacked      int            `json:"num_ack_pending"`
	Redelivered  int            `json:"num_redelivered"`
	WaitingPulls int            `json:"num_waiting"`
	Pending      uint64         `json:"num_pending"` // only the leader counts it
	IsBound      bool           `json:"push_bound"`
	IsPaused     bool           `json:"paused"`
}

type serverPosition struct {
	Deliveries uint64    `json:"consumer_seq"`
	StreamSeq  uint64    `json:"stream_seq"`
	At         time.Time `json:"last_active"` // by this server's clock, and forgotten when it restarts
}

// isPresent decodes whether a JSON string has any text, and drops that text.
type isPresent bool

func (p *isPresent) UnmarshalJSON(text []byte) error {
	*p = len(text) > len(`""`) && text[0] == '"'
	return nil
}

// maxEphemeralThreshold is far above the inactive_threshold that libraries give to the consumers that they create by themselves.
const maxEphemeralThreshold = time.Hour

// isDurable reports whether the consumer has a durable name, or is configured to keep its messages while its
// application is offline.
func (c *serverConsumer) isDurable() bool {
	isLongLived := c.Config.InactiveThreshold > maxEphemeralThreshold && c.Config.AckPolicy != "none"
	return bool(c.Config.Durable) || c.Config.InactiveThreshold <= 0 || isLongLived
}

func (c *serverConsumer) isFiltered() bool { return bool(c.Config.Filter) || len(c.Config.Filters) > 0 }

// hasMaxDeliver reports whether the consumer gives up on a message after a number of unacknowledged deliveries.
func (c *serverConsumer) hasMaxDeliver() bool {
	requiresAcks := c.Config.AckPolicy == "explicit" || c.Config.AckPolicy == "all"
	return c.Config.MaxDeliver > 0 && requiresAcks
}

// statsSource provides the statistics of the local nats-server.
type statsSource interface {
	// accounts returns the limits of each application account, and the number of its connections to this server.
	accounts(ctx context.Context) (sys.AppAccounts, map[bus.AppAccount]int, error)
	// account reads one account. It returns errTooLarge if the response exceeds maxResponseBytes, or errNoJetStream.
	account(ctx context.Context, name bus.AppAccount, withConsumers bool) (serverAccount, error)
	// queues returns the non-empty stream queues, keyed by the server's names for them.
	queues(ctx context.Context) (map[string]sys.Queue, error)
}

var (
	errTooLarge = errors.New("the server's response is too large")
	// A server turns JetStream off when its disk is full. It then lists no streams, although none was deleted.
	errNoJetStream = errors.New("the server runs without JetStream")
)

type monitorSource struct{ monitor *sys.Monitor }

// accounts returns the limits of each application account, and its number of connections to the local server. The
// limits are read from the server's account lists.
func (m monitorSource) accounts(ctx context.Context) (sys.AppAccounts, map[bus.AppAccount]int, error) {
	varz, err := m.monitor.Varz(ctx)
	if err != nil {
		return nil, nil, err
	}
	limits := sys.AppAccountsIn(varz.Metadata)
	if len(limits) == 0 {
		return nil, nil, nil
	}

	var statz sys.AccountStatz
	if err := m.monitor.Read(ctx, "/accstatz", &statz); err != nil {
		return nil, nil, err
	}

	connections := map[bus.AppAccount]int{}
	for _, a := range statz.Accounts {
		if name, isApp := bus.AppAccountOf(a.Name); isApp {
			connections[name] = a.Connections
		}
	}
	return limits, connections, nil
}

// account reads an account's streams, and optionally its consumers, from /jsz. It returns an empty result if the server
// doesn't list the account, errTooLarge if the response exceeds maxResponseBytes, and errNoJetStream if JetStream is
// disabled.
func (m monitorSource) account(ctx context.Context, name bus.AppAccount, withConsumers bool) (serverAccount, error) {
	path := "/jsz?streams=true&config=true&acc=" + url.QueryEscape(name.NATSAccount())
	if withConsumers {
		path += "&consumers=true"
	}

	var jsz struct {
		Accounts   []serverAccount `json:"account_details"`
		IsDisabled bool            `json:"disabled"`
	}
	err := m.monitor.ReadAtMost(ctx, path, maxResponseBytes, &jsz)
	if errors.As(err, new(*http.MaxBytesError)) {
		return serverAccount{}, errTooLarge
	}
	if jsz.IsDisabled {
		return serverAccount{}, errNoJetStream
	}
	if err != nil || len(jsz.Accounts) != 1 {
		return serverAccount{}, err
	}
	return jsz.Accounts[0], nil
}
