package sys

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"time"
)

// Varz and Routez hold the parts of a server's answers that unibus uses. The
// server gives the same answers on its monitoring port and in the system account
// (nats-server monitor.go).
type (
	Varz struct {
		Name           string            `json:"server_name"`
		Version        string            `json:"version"`
		Now            time.Time         `json:"now"` // by the server's clock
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

	Routez struct {
		Routes []struct {
			Number     uint64 `json:"rid"`
			RemoteID   string `json:"remote_id"`
			RemoteName string `json:"remote_name"`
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
