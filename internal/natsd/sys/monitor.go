package sys

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"time"

	"unibus.internal/bus"
)

// Varz, Jsz and Routez hold the parts of a server's answers that unibus uses. The
// server gives the same answers on its monitoring port and in the system account
// (nats-server monitor.go).
type (
	Varz struct {
		Name           string            `json:"server_name"`
		Version        string            `json:"version"`
		Start          time.Time         `json:"start"`
		ConfigLoadTime time.Time         `json:"config_load_time"`
		ConfigDigest   string            `json:"config_digest"` // sha256:HEX
		Metadata       map[string]string `json:"metadata"`      // including the account lists
		ShowsLists     bool              `json:"-"`             // every account can read those lists
		FeatureFlags   map[string]bool   `json:"feature_flags"` // all that the server knows, including those at their default

		MaxPayload int    `json:"max_payload"` // bytes
		HTTPHost   string `json:"http_host"`
		HTTPSPort  int    `json:"https_port"`
		Gateway    struct {
			Port int `json:"port"`
		} `json:"gateway"`
		Leaf struct {
			Port    int        `json:"port"`
			Remotes []struct{} `json:"remotes"`
		} `json:"leaf"`
		MQTT struct {
			Port int `json:"port"`
		} `json:"mqtt"`
		Websocket struct {
			Port int `json:"port"`
		} `json:"websocket"`
		JetStream struct {
			Config *struct { // nil while JetStream is off
				SyncAlways bool `json:"sync_always"`
				Strict     bool `json:"strict"`
			} `json:"config"`
		} `json:"jetstream"`

		CertNotAfter time.Time `json:"tls_cert_not_after"` // expiry of the client port's certificate
		Cluster      struct {
			Name         string    `json:"name"`
			Port         int       `json:"cluster_port"`
			CertNotAfter time.Time `json:"tls_cert_not_after"`
		} `json:"cluster"`

		Connections      int     `json:"connections"`
		TotalConnections uint64  `json:"total_connections"`
		Subscriptions    uint32  `json:"subscriptions"`
		InClientMsgs     int64   `json:"in_client_msgs"`
		InClientBytes    int64   `json:"in_client_bytes"`
		OutClientMsgs    int64   `json:"out_client_msgs"`
		OutClientBytes   int64   `json:"out_client_bytes"`
		SlowConsumers    int64   `json:"slow_consumers"`
		Mem              int64   `json:"mem"`        // bytes
		MemLimit         int64   `json:"gomemlimit"` // soft memory limit, near which the server spends its time on garbage collection; 0: none
		CPU              float64 `json:"cpu"`        // percent of one core
	}

	Jsz struct {
		Now             time.Time `json:"now"` // by the server's clock
		ReservedStorage uint64    `json:"reserved_storage"`
		Config          struct {
			MaxStorage int64  `json:"max_storage"`
			Directory  string `json:"store_dir"`
		} `json:"config"`
		API struct {
			Errors uint64 `json:"errors"`
		} `json:"api"`
		Meta *struct { // nil without a cluster
			Leader string `json:"leader"`
			Size   int    `json:"cluster_size"`
		} `json:"meta_cluster"`
		Accounts []JszAccount `json:"account_details"`
	}

	// JszAccount is an account that uses JetStream. Streams is empty unless the
	// request asks for streams.
	JszAccount struct {
		Name    string `json:"name"`
		Storage uint64 `json:"storage"` // of the replicas on all servers
		Streams []struct {
			Name    string    `json:"name"`
			Created time.Time `json:"created"`
			State   struct {
				ReplicaState
				Bytes uint64 `json:"bytes"`
			} `json:"state"`
			Config struct {
				MaxBytes int64 `json:"max_bytes"`
			} `json:"config"`
			Cluster struct {
				Leader string `json:"leader"`
			} `json:"cluster"`
		} `json:"stream_detail"`

		expiries map[string]time.Time // by stream: when its oldest message expires
	}

	// ReplicaState describes the content of one server's replica of a stream.
	ReplicaState struct {
		Messages uint64 `json:"messages"`
		FirstSeq uint64 `json:"first_seq"`
		LastSeq  uint64 `json:"last_seq"`
		// IsStateRoom is true if the stream belongs to a state room or a job room. These rooms remove messages from the
		// middle of the stream, so FirstSeq can jump.
		IsStateRoom bool `json:"state_room,omitempty"`
		// Expires is true if the replica has messages, and removes them at a maximum age.
		Expires bool `json:"expires,omitempty"`
		// IsOverdue is true if the replica still holds a message that has expired. After a server has copied or replayed
		// old messages into an empty replica, it may first look for expired ones a whole retention period later.
		IsOverdue bool `json:"overdue,omitempty"`
		// IsBehind is true if the server says that the replica is not current, so its counts may be those of any
		// earlier moment. [Jsz.Replicas] cannot know that; a caller who has asked [Monitor.StoreFaults] sets it.
		IsBehind bool `json:"behind,omitempty"`
	}

	Routez struct {
		Routes []struct {
			Number   uint64 `json:"rid"`
			RemoteID string `json:"remote_id"`
		} `json:"routes"`
	}
)

const (
	// maxResponseBytes is far above any real response of the monitoring port, to which each stream or Raft group adds
	// about 1 KiB.
	maxResponseBytes = 256 << 20
	// maxPolledBytes is the lower limit for the responses that the services poll.
	maxPolledBytes = 16 << 20
)

// Monitor reads the monitoring port of a server, which answers without
// authentication. It is safe for concurrent use.
type Monitor struct {
	base      string
	transport *http.Transport // used without a client, so that it neither uses a proxy nor follows redirects
}

// NewMonitor returns a Monitor for the URL base, of the form http://HOST:PORT. Responses are not authenticated, so the caller
// must make sure that the address is on loopback.
func NewMonitor(base string) (*Monitor, error) {
	return newMonitor(base, &http.Transport{MaxIdleConnsPerHost: 1, IdleConnTimeout: 5 * time.Second})
}

// NewTransientMonitor returns a Monitor that leaves no connection open, which could delay the server's shutdown. base
// must have the form http://HOST:PORT, with an address on loopback.
func NewTransientMonitor(base string) (*Monitor, error) {
	return newMonitor(base, &http.Transport{DisableKeepAlives: true})
}

func newMonitor(base string, transport *http.Transport) (*Monitor, error) {
	u, err := url.Parse(base)
	if err != nil || u.Scheme != "http" || u.Host == "" || strings.Trim(u.Path, "/") != "" || u.RawQuery != "" || u.User != nil {
		return nil, fmt.Errorf("monitor URL %q is not http://HOST:PORT", base)
	}
	return &Monitor{base: "http://" + u.Host, transport: transport}, nil
}

// Address returns HOST:PORT.
func (m *Monitor) Address() string { return strings.TrimPrefix(m.base, "http://") }

// Varz reads /varz, and then the account lists. During a reload, those can be newer than the rest.
func (m *Monitor) Varz(ctx context.Context) (v Varz, err error) {
	if err := m.ReadAtMost(ctx, "/varz", maxPolledBytes, &v); err != nil {
		return v, err
	}
	err = m.readListsInto(ctx, &v)
	return v, err
}

// Jsz reads /jsz with accounts, without streams.
func (m *Monitor) Jsz(ctx context.Context) (j Jsz, err error) {
	return j, m.ReadAtMost(ctx, "/jsz?accounts=true", maxPolledBytes, &j)
}

// JszStreams reads /jsz for unibus's own accounts, BUS and CTRL, including their streams. It leaves out application
// accounts, because their streams may have the same names as unibus's, any number of replicas, and configurations that
// exceed the maximum response size.
func (m *Monitor) JszStreams(ctx context.Context) (j Jsz, err error) {
	const path = "/jsz?streams=true&config=true&acc="
	var control Jsz
	if err := m.ReadAtMost(ctx, path+UserAccount, maxPolledBytes, &j); err != nil {
		return j, err
	}
	if err := m.ReadAtMost(ctx, path+"CTRL", maxPolledBytes, &control); err != nil {
		return j, err
	}
	j.Accounts = append(j.Accounts, control.Accounts...)
	return j, nil
}

// LocalStorage returns the bytes in the server's own replicas of the account's streams. It needs [Monitor.JszStreams].
func (a JszAccount) LocalStorage() (bytes uint64) {
	for _, s := range a.Streams {
		bytes += s.State.Bytes
	}
	return bytes
}

// Streams returns the local server's replica of each stream in account, as raw JSON in the format of JetStream's stream
// info. It returns nil if the server doesn't list the account.
func (m *Monitor) Streams(ctx context.Context, account string) ([]json.RawMessage, error) {
	var j struct {
		Accounts []struct {
			Streams []json.RawMessage `json:"stream_detail"`
		} `json:"account_details"`
	}
	if err := m.ReadAtMost(ctx, "/jsz?streams=true&config=true&acc="+url.QueryEscape(account), maxPolledBytes, &j); err != nil || len(j.Accounts) != 1 {
		return nil, err
	}
	return j.Accounts[0].Streams, nil
}

// UnmarshalJSON decodes an account from a JSZ response. It also derives two facts from each stream's configuration:
// when its oldest message expires, and whether it belongs to a room that deletes messages from the middle of its stream
// ([ReplicaState.IsStateRoom]).
func (a *JszAccount) UnmarshalJSON(data []byte) error {
	type withoutMethods JszAccount // avoids calling this method recursively
	if err := json.Unmarshal(data, (*withoutMethods)(a)); err != nil || len(a.Streams) == 0 {
		return err
	}

	// Decode the extra fields separately. Streams can't get new fields, because its unnamed struct type is part of the
	// released API.
	var extra struct {
		Streams []struct {
			Config struct {
				MaxPerSubject int64         `json:"max_msgs_per_subject"`
				MaxAge        time.Duration `json:"max_age"`
				Discard       string        `json:"discard"`
			} `json:"config"`
			State struct {
				Oldest time.Time `json:"first_ts"`
			} `json:"state"`
		} `json:"stream_detail"`
	}
	if err := json.Unmarshal(data, &extra); err != nil {
		return err
	}

	a.expiries = map[string]time.Time{}
	for i, s := range extra.Streams { // the same JSON list as a.Streams, so the indexes match
		if s.Config.MaxAge > 0 && a.Streams[i].State.Messages > 0 {
			a.expiries[a.Streams[i].Name] = s.State.Oldest.Add(s.Config.MaxAge)
		}

		// Two kinds of room delete from the middle, and IsStateRoom covers both despite its name. Each is recognized by
		// a setting that ordinary rooms don't have:
		//   - A state room replaces the previous message on a subject. It has MaxPerSubject 1.
		//   - A job room deletes each job when it is done. It has the discard policy "new".
		isStateOrJobConfig := s.Config.MaxPerSubject == 1 || s.Config.Discard == "new"
		a.Streams[i].State.IsStateRoom = isStateOrJobConfig && strings.HasPrefix(a.Streams[i].Name, bus.RoomStream(""))
	}
	return nil
}

// maxExpiryDelay is how long an expired message may stay on a healthy server, which looks for such messages at most every 250 ms.
const maxExpiryDelay = time.Second

// Replicas returns the state of the server's own replicas, by stream name. It is empty unless j was requested with streams.
// It leaves application accounts out. The names of all other streams are unique across accounts.
func (j *Jsz) Replicas() map[string]ReplicaState {
	replicas := map[string]ReplicaState{}
	for _, a := range j.Accounts {
		if _, isApp := bus.AppAccountOf(a.Name); isApp {
			continue
		}
		for _, s := range a.Streams {
			state := s.State.ReplicaState

			// For a stream with a maximum age, note whether its oldest message should have expired a while ago.
			if expiry, expires := a.expiries[s.Name]; expires {
				state.Expires = true
				state.IsOverdue = j.Now.Sub(expiry) > maxExpiryDelay
			}
			replicas[s.Name] = state
		}
	}
	return replicas
}

// Routez reads /routez.
func (m *Monitor) Routez(ctx context.Context) (r Routez, err error) {
	return r, m.ReadAtMost(ctx, "/routez", maxPolledBytes, &r)
}

// Read decodes the JSON response for a path of the monitoring port, such as /connz?limit=1. A truncated response is an
// error, and so is any status other than 200.
func (m *Monitor) Read(ctx context.Context, path string, into any) error {
	return m.ReadAtMost(ctx, path, maxResponseBytes, into)
}

// ReadAtMost decodes the JSON response for a path of the monitoring port. It returns an [*http.MaxBytesError] if the
// response is larger than maxBytes.
func (m *Monitor) ReadAtMost(ctx context.Context, path string, maxBytes int64, into any) error {
	status, err := m.get(ctx, path, maxBytes, into)
	if status != 0 && status != http.StatusOK {
		return fmt.Errorf("%s answered %d", path, status)
	}
	return err
}

// get requests path and decodes the JSON response, whatever its status. The status is 0 if there is no response.
func (m *Monitor) get(ctx context.Context, path string, maxBytes int64, into any) (status int, err error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, m.base+path, nil)
	if err != nil {
		return 0, err
	}
	resp, err := m.transport.RoundTrip(req)
	if err != nil {
		return 0, &url.Error{Op: "Get", URL: req.URL.String(), Err: err}
	}
	defer func() { _ = resp.Body.Close() }()

	if err := json.NewDecoder(http.MaxBytesReader(nil, resp.Body, maxBytes)).Decode(into); err != nil {
		return resp.StatusCode, fmt.Errorf("%s: %w", path, err)
	}
	return resp.StatusCode, nil
}
