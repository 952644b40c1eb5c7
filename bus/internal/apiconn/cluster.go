package apiconn

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"unibus.internal/bus/internal/netroute"
	"unibus.internal/bus/sig"
)

const (
	// probeTimeout limits the search for a reachable node. The search dials all nodes at once after one has failed to
	// respond.
	probeTimeout = time.Second
	ReadTimeout  = 5 * time.Second
	// changeTimeout limits one attempt of a write request. It exceeds the time that a service may spend on a write: up
	// to 10 s until the other services' cached state expires (the longest lease), plus 5 s for the rest.
	changeTimeout = 18 * time.Second
	// idleTimeout is how long the client keeps an idle HTTP connection. It is far below the services' own idle timeout:
	// if a service closed a connection just as a write request was sent on it, the outcome would be unknown.
	idleTimeout = 5 * time.Second
	// MaxRetryAfter is the longest Retry-After that the client waits for. If a node asks for more, the
	// request fails with the node's error.
	MaxRetryAfter   = time.Second
	MinAttempts     = 3
	maxResponseSize = 32 << 20
	// SharedAddressTTL is how long the client assumes that several service processes share one address. It starts when
	// one process rejects a request that was signed for another.
	SharedAddressTTL = 10 * time.Minute
	// MinAcceptedToBind is how many consecutive requests a service process must accept before the client signs write
	// requests for that process alone. The caution is needed when several processes share an address: a write that the
	// wrong one rejects leaves a valid signature, which the intended one would still accept.
	MinAcceptedToBind = 8
	// maxNodeSwitchDelay limits the random pause before a request goes to the next node. Once every node has been asked,
	// the pause is at least minRoundDelay.
	maxNodeSwitchDelay = 50 * time.Millisecond
	minRoundDelay      = 100 * time.Millisecond
)

// Config configures a cluster. Only the two callbacks may be nil.
type Config struct {
	Identity  sig.Signer
	Routes    *netroute.Routes
	TLSConfig func() (*tls.Config, error) // returns a new copy for each connection
	Now       func() time.Time
	Rand      io.Reader
	Log       *slog.Logger

	// OnClock is called with how far a node's clock is ahead, after that node has rejected our time.
	OnClock func(ahead time.Duration)
	// OnNodes is called with the protocol.NodesHeader of each response. It may call setURLs to replace the nodes' URLs.
	OnNodes func(header string, setURLs func([]string))
}

// Cluster sends signed API requests to the nodes of a cluster on behalf of one identity, and fails over between the
// nodes. A node is identified by its index in urls. A cluster is safe for concurrent use.
type Cluster struct {
	Config
	Clock Clock

	http           *http.Client
	transferClient *http.Client             // for files, with a new connection for each
	urlList        atomic.Pointer[[]string] // see urls; scheme and authority only

	preferredNode atomic.Int32 // index of the node that the next call asks first

	mu           sync.Mutex
	clockOffsets []time.Duration  // how far each node's clock is ahead of ours; 0 until a node rejects our time
	processes    []serviceProcess // by node index
}

// New returns a cluster for the nodes at urls, without connecting. There must be at least one.
func New(urls []string, cfg Config) *Cluster {
	c := &Cluster{Config: cfg}
	c.setURLs(urls)

	transport := &http.Transport{
		DialTLSContext: func(ctx context.Context, _, address string) (net.Conn, error) {
			return c.dialTLS(ctx, address)
		},
		IdleConnTimeout:       idleTimeout,
		ExpectContinueTimeout: ReadTimeout,
		DisableCompression:    true,
	}
	c.http = &http.Client{Transport: transport, CheckRedirect: RefuseRedirect}

	// File transfers get larger buffers and a new connection each. On a reused connection, net/http could silently
	// resend a request.
	transferTransport := transport.Clone()
	transferTransport.DisableKeepAlives = true
	transferTransport.WriteBufferSize = TransferBufferSize
	transferTransport.ReadBufferSize = TransferBufferSize
	c.transferClient = &http.Client{Transport: transferTransport, CheckRedirect: RefuseRedirect}

	return c
}

// CloseIdleConnections closes the connections that no request is using.
func (c *Cluster) CloseIdleConnections() { c.http.CloseIdleConnections() }

// dialTLS connects to an API address, given as host:port, directly or through the proxy.
func (c *Cluster) dialTLS(ctx context.Context, address string) (net.Conn, error) {
	config, err := c.TLSConfig()
	if err != nil {
		// New has read the CA successfully, so this failure may be temporary, such as a lack of file descriptors. Return a
		// plain error, because a *bus.Error would end the retries.
		return nil, errors.New(err.Error())
	}

	conn, err := c.Routes.DialTLS(ctx, address, config)
	if err != nil {
		return nil, err
	}
	return conn, nil
}

// hasProxy reports whether a proxy is configured for node i. If so, a failed direct connection does not show that the
// node is down.
func (c *Cluster) hasProxy(i int) bool {
	proxy, _ := c.Routes.ProxyFor(netroute.HostPort(c.URLs()[i]))
	return proxy != nil
}

// findReachableNode dials all nodes at once and returns the index of the first that accepts, or -1 if none does.
// Dialing them in turn would take too long.
func (c *Cluster) findReachableNode(ctx context.Context) int {
	ctx, cancel := context.WithTimeout(ctx, c.Routes.StepTimeout(probeTimeout))
	defer cancel()

	urls := c.URLs()
	results := make(chan int, len(urls))
	for i, node := range urls {
		go func() {
			conn, err := new(net.Dialer).DialContext(ctx, "tcp", netroute.HostPort(node))
			if err != nil {
				results <- -1
				return
			}
			_ = conn.Close()
			results <- i
		}()
	}

	for range urls {
		if i := <-results; i >= 0 {
			return i
		}
	}
	return -1
}

// acceptResponse records the node's URL and maybeApplied in the response of node i, and returns it. If the node is
// healthy, the next request tries it first.
func (c *Cluster) acceptResponse(i int, resp *Response, maybeApplied bool) *Response {
	resp.maybeApplied = maybeApplied
	resp.node = c.URLs()[i]
	if isHealthy := resp.Status < http.StatusInternalServerError && resp.Status != http.StatusTooManyRequests; isHealthy {
		c.preferredNode.Store(int32(i))
	} else {
		c.avoidNode(i)
	}
	return resp
}

// PreferNextNode makes the next call start with the node that follows the preferred one.
func (c *Cluster) PreferNextNode() {
	c.avoidNode(int(c.preferredNode.Load()))
}

// avoidNode makes the next call begin with the following node, if it would have begun with node i. Without that, a node
// that accepts connections but never answers would use up the time of every call with a short deadline.
func (c *Cluster) avoidNode(i int) {
	c.preferredNode.CompareAndSwap(int32(i), int32((i+1)%len(c.URLs())))
}

// URLs returns the API URL of each node. The list may change but never becomes shorter, so an index into it stays
// valid.
func (c *Cluster) URLs() []string { return *c.urlList.Load() }

// setURLs replaces the API URLs. If there are fewer than before, it repeats some, so that existing indexes stay valid.
func (c *Cluster) setURLs(urls []string) {
	c.mu.Lock()
	defer c.mu.Unlock()

	var oldURLs []string
	if list := c.urlList.Load(); list != nil {
		oldURLs = *list
	}

	newURLs := make([]string, max(len(urls), len(oldURLs)))
	for i := range newURLs {
		newURLs[i] = strings.Trim(urls[i%len(urls)], " /")

		// The clock offset and the service process are tracked per URL, so start afresh for a new or changed URL.
		if i >= len(oldURLs) {
			c.clockOffsets = append(c.clockOffsets, 0)
			c.processes = append(c.processes, serviceProcess{})
		} else if newURLs[i] != oldURLs[i] {
			c.clockOffsets[i] = 0
			c.processes[i] = serviceProcess{}
		}
	}

	c.urlList.Store(&newURLs)
}

// RefuseRedirect keeps an http.Client from following redirects, because a request's signature is valid for only one
// server and path.
func RefuseRedirect(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
