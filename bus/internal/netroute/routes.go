package netroute

import (
	"encoding/json"
	"net/http"
	"net/url"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"unibus.internal/bus/internal/safefile"
	"unibus.internal/bus/wire/userfile"
)

const (
	// routeFile is the name of the file in a profile that records whether the proxy or WebSocket was needed to reach
	// the cluster. It is safe to delete.
	routeFile = "route.json"
	// routeTTL is how long newly started applications keep preferring a saved fallback (the proxy or WebSocket). After
	// that they try a direct connection first again, because the host may have moved to another network.
	routeTTL = time.Hour
)

// Routes remembers whether this host needs a proxy or WebSocket to reach the cluster. It is safe for concurrent use.
type Routes struct {
	Proxy func(*http.Request) (*url.URL, error)
	File  string // empty: nothing is stored

	minStepTimeout time.Duration

	useProxy     atomic.Bool // the last connection to the API port needed the proxy
	useWebSocket atomic.Bool // the NATS ports could not be reached, but WebSocket on the API port could
	saving       sync.Mutex
}

// storedRoute is the content of routeFile.
type storedRoute struct {
	Proxy     bool      `json:"proxy"`
	WebSocket bool      `json:"websocket"`
	At        time.Time `json:"at"`
}

// Config configures routes. The zero value is valid.
type Config struct {
	Proxy          func(*http.Request) (*url.URL, error) // nil: http.ProxyFromEnvironment
	Dir            string                                // the profile directory in which routes are saved; empty: none
	MinStepTimeout time.Duration                         // the least time that any step of connecting is given
}

// New returns the record of whether this host needs a proxy or WebSocket to reach the cluster. It starts with the
// saved routes, if they are recent.
func New(cfg Config) *Routes {
	r := &Routes{Proxy: cfg.Proxy, minStepTimeout: cfg.MinStepTimeout}
	if r.Proxy == nil {
		r.Proxy = http.ProxyFromEnvironment
	}
	if cfg.Dir != "" {
		r.File = filepath.Join(cfg.Dir, routeFile)
		r.load()
	}
	return r
}

// load adopts the saved routes, unless they are old or cannot be read.
func (r *Routes) load() {
	data, err := userfile.ReadText(r.File)
	if err != nil {
		return
	}
	var stored storedRoute
	if err := json.Unmarshal(data, &stored); err != nil || time.Since(stored.At).Abs() >= routeTTL {
		return
	}
	r.useProxy.Store(stored.Proxy)
	r.useWebSocket.Store(stored.WebSocket)
}

// NeedsWebSocket reports whether only WebSocket on the API port led to the NATS servers last time.
func (r *Routes) NeedsWebSocket() bool { return r.useWebSocket.Load() }

// SetNeedsWebSocket records whether the NATS servers can be reached only over WebSocket.
func (r *Routes) SetNeedsWebSocket(isNeeded bool) { r.remember(&r.useWebSocket, isNeeded) }

// remember sets choice, which is r.useProxy or r.useWebSocket, to value. If that changes it, remember saves the routes in
// the profile.
func (r *Routes) remember(choice *atomic.Bool, value bool) {
	if choice.Swap(value) == value || r.File == "" {
		return
	}

	r.saving.Lock()
	defer r.saving.Unlock()
	data, _ := json.Marshal(storedRoute{r.useProxy.Load(), r.useWebSocket.Load(), time.Now().UTC().Truncate(time.Second)})
	_ = safefile.Replace(r.File, append(data, '\n')) // if this fails, the next process only takes a moment longer to connect
}

// StepTimeout returns byDefault, or the configured minimum if that is longer.
func (r *Routes) StepTimeout(byDefault time.Duration) time.Duration {
	return max(byDefault, r.minStepTimeout)
}
