package client

import (
	"encoding/json"
	"net/http"
	"net/url"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"unibus.internal/bus"
)

const (
	// routeFile is the file in a profile that says which fallbacks have worked. It may be deleted.
	routeFile = "route.json"
	// routeTTL is how long new programs begin with a fallback. Then they try the direct way first again,
	// because the machine may be in another network.
	routeTTL = time.Hour
)

// routes knows on which ways this machine reaches the cluster. It is safe for concurrent use.
type routes struct {
	proxy func(*http.Request) (*url.URL, error)
	file  string // empty: nothing is stored

	useProxy  atomic.Bool // the last connection to the API port needed the proxy
	useBridge atomic.Bool // the NATS ports could not be reached, but WebSocket on the API port could
	saving    sync.Mutex
}

// storedRoute is the content of routeFile.
type storedRoute struct {
	Proxy     bool      `json:"proxy"`
	WebSocket bool      `json:"websocket"`
	At        time.Time `json:"at"`
}

// newRoutes returns the routes of a profile's directory, which may be empty. A nil proxy means the
// environment's.
func newRoutes(proxy func(*http.Request) (*url.URL, error), dir string) *routes {
	r := &routes{proxy: proxy}
	if proxy == nil {
		r.proxy = http.ProxyFromEnvironment
	}
	if dir == "" {
		return r
	}
	r.file = filepath.Join(dir, routeFile)
	var stored storedRoute
	if data, err := bus.ReadText(r.file); err == nil && json.Unmarshal(data, &stored) == nil && time.Since(stored.At).Abs() < routeTTL {
		r.useProxy.Store(stored.Proxy)
		r.useBridge.Store(stored.WebSocket)
	}
	return r
}

// remember sets useProxy or useBridge, and stores a change.
func (r *routes) remember(choice *atomic.Bool, value bool) {
	if choice.Swap(value) == value || r.file == "" {
		return
	}
	r.saving.Lock()
	defer r.saving.Unlock()
	data, _ := json.Marshal(storedRoute{r.useProxy.Load(), r.useBridge.Load(), time.Now().UTC().Truncate(time.Second)})
	_ = replaceFile(r.file, append(data, '\n')) // without it, the next program needs a moment longer
}
