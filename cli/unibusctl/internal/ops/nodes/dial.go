package nodes

import (
	"cmp"
	"context"
	"errors"
	"net"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/natsinfo"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/internal/natsd/sys"
)

const (
	dialTimeout    = 3 * time.Second  // limit for one connection to one server, which takes four round trips
	MaxDialTimeout = 10 * time.Second // upper limit for one connection when the caller's deadline allows more
	varzTimeout    = 3 * time.Second
	// leaderCheckTimeout limits the check whether a server is cut off from its cluster. An isolated server responds
	// immediately.
	leaderCheckTimeout = 300 * time.Millisecond
)

// Reach holds the URLs and credentials for connecting to a cluster. Commands build it from their settings.
type Reach struct {
	NATS []string // URLs of the servers
	API  []string // URLs of the membership APIs
	CA   string   // file with the CA of the servers' certificates

	OpsSeed, SysSeed string // seed files of the operator's key and the system account's key; may be empty

	Pings   time.Duration // the ping interval, as in sys.ConnectOptions
	Timeout time.Duration // the value of --timeout, or 0: see StepTimeout

	// OnCompared, if not nil, reports the progress of replica comparisons. It receives the number of messages compared
	// since the previous call, and is called concurrently.
	OnCompared func(messages int)
}

// ForInventory returns r with the URLs of an inventory, in the order of its nodes.
func (r Reach) ForInventory(inv *inventory.Inventory) Reach {
	r.NATS = nil
	r.API = nil
	for _, n := range inv.Nodes {
		r.NATS = append(r.NATS, n.NATSURL())
		r.API = append(r.API, n.APIURL())
	}
	return r
}

// requireCA returns a usage error if no CA is set.
func (r Reach) requireCA() error {
	if r.CA == "" {
		return &clierr.UsageError{
			Problem: "cannot verify the servers, because the CA is not known: set --ca FILE or UNIBUS_CA",
			Next:    "unibusctl env", Kind: clierr.MissingProfile,
		}
	}
	return nil
}

// DialOps connects to CTRL, the NATS account of the control-plane state, with the operator's key in r.OpsSeed. It
// rejects a seed file that others can read.
func (r Reach) DialOps(ctx context.Context) (*nats.Conn, error) {
	return r.dialWithSeedCheck(ctx, r.OpsSeed, "_INBOX_ops")
}

// DialSys connects to the NATS system account with the key in r.SysSeed. It rejects a seed file that others can read.
func (r Reach) DialSys(ctx context.Context) (*nats.Conn, error) {
	return r.dialWithSeedCheck(ctx, r.SysSeed, sysInbox)
}

// dialWithSeedCheck checks that only its owner can read the seed file, and then calls Dial.
func (r Reach) dialWithSeedCheck(ctx context.Context, seed, inbox string) (*nats.Conn, error) {
	if _, err := userfile.ReadSecret(seed); err != nil {
		return nil, err
	}
	return r.Dial(ctx, seed, inbox)
}

const sysInbox = "_INBOX_sys"

// DialSysAt connects to the system account on the named node's server, or on any server if that one can't be reached.
// Use it for a reload, which may reopen the server's routes and would lose a response sent through another server.
func (r Reach) DialSysAt(ctx context.Context, node string) (*nats.Conn, error) {
	for _, u := range r.NATS {
		switch nc, err := r.dialOne(u, r.SysSeed, sysInbox, r.StepTimeout(dialTimeout)); {
		case err != nil: // try the next server
		case nc.ConnectedServerName() == node:
			return nc, nil
		default:
			nc.Close()
		}
	}
	return r.DialSys(ctx)
}

func (r Reach) dialOne(url, seed, inbox string, timeout time.Duration) (*nats.Conn, error) {
	return sys.Connect(sys.ConnectOptions{
		URL: url, SeedFile: seed, CAFile: r.CA, Name: dialog.Program, Inbox: inbox, Timeout: timeout, Pings: r.Pings, Once: true,
	})
}

// Varz returns the VARZ of the server at url. It connects to the system account.
func (r Reach) Varz(ctx context.Context, url string) (sys.Varz, error) {
	nc, err := r.dialOne(url, r.SysSeed, sysInbox, r.StepTimeout(dialTimeout))
	if err != nil {
		return sys.Varz{}, err
	}
	defer nc.Close()
	return sys.RequestVarz(ctx, nc, nc.ConnectedServerId())
}

// VarzOf returns the VARZ of one node's server.
func (r Reach) VarzOf(ctx context.Context, n inventory.Node) (sys.Varz, error) {
	ctx, cancel := context.WithTimeout(ctx, r.StepTimeout(varzTimeout))
	defer cancel()
	varz, err := r.Varz(ctx, n.NATSURL())
	if err != nil {
		return varz, bus.E(bus.Unavailable, "the server of %s does not report its configuration: %w", n.Name,
			err).WithHint(StatusCommand)
	}
	return varz, nil
}

// Dial connects to all servers concurrently and keeps the first successful connection, so that a hanging node does not
// delay the caller. A server that is cut off from the others is used only as a last resort, because it has no quorum.
// Dial does not check the seed file's mode.
func (r Reach) Dial(ctx context.Context, seed, inbox string) (*nats.Conn, error) {
	return r.dialFirst(ctx, func(url string, timeout time.Duration) (*nats.Conn, error) {
		return r.dialOne(url, seed, inbox, timeout)
	})
}

// dialFirst calls dial for all servers concurrently, returns the first successful connection, and closes the others. A
// server that is cut off from its cluster is used only as a last resort. If no server can be used, the error gives the
// most likely cause.
func (r Reach) dialFirst(ctx context.Context, dial func(url string, timeout time.Duration) (*nats.Conn, error)) (*nats.Conn, error) {
	if err := r.requireCA(); err != nil {
		return nil, err
	}

	type dialResult struct {
		nc         *nats.Conn
		isIsolated bool // the server knows of no JetStream leader
		err        error
	}

	timeout := r.StepTimeout(dialTimeout)
	if deadline, ok := ctx.Deadline(); ok { // dials run concurrently, so each may use the caller's whole deadline
		timeout = min(max(time.Until(deadline), dialTimeout), MaxDialTimeout)
	}

	results := make(chan dialResult, len(r.NATS))
	for _, serverURL := range r.NATS {
		go func() {
			nc, err := dial(serverURL, timeout)

			// With several servers to choose from, also check whether this one is cut off from its cluster.
			results <- dialResult{nc, err == nil && len(r.NATS) > 1 && sys.IsLeaderless(nc, leaderCheckTimeout), err}
		}()
	}

	var failures []string
	var isolated *nats.Conn
	hasTimedOut, wasRejected := false, false
	for received := range r.NATS {
		select {
		case result := <-results:
			// Keep the first isolated server as a fallback. If a second one is isolated too, it is simply used below.
			if result.isIsolated && isolated == nil {
				isolated = result.nc
				continue
			}

			if result.err == nil {
				// Close the unused connections in the background, including those that are still being dialed.
				go func() {
					if isolated != nil {
						isolated.Close()
					}
					for range len(r.NATS) - received - 1 {
						if late := <-results; late.nc != nil {
							late.nc.Close()
						}
					}
				}()
				return result.nc, nil
			}

			if code := bus.CodeOf(result.err); code != bus.Unavailable {
				return nil, result.err // any other kind of error is final
			}
			failures = append(failures, result.err.Error())
			hasTimedOut = hasTimedOut || IsTimeout(result.err)
			wasRejected = wasRejected || errors.Is(result.err, nats.ErrAuthorization)
		case <-ctx.Done():
			failures = append(failures, "no answer in time")
			hasTimedOut = true
		}
	}

	if isolated != nil {
		return isolated, nil
	}

	// No login succeeded. If no server even completes a TLS handshake, report that instead.
	if tlsConfig, err := sys.TLSConfig(r.CA); err == nil && ctx.Err() == nil {
		if err := natsinfo.CheckServers(ctx, r.NATS, tlsConfig); err != nil {
			return nil, err
		}
	}

	slices.Sort(failures)
	causes := strings.Join(slices.Compact(failures), "; ")
	if wasRejected { // still bus.Unavailable, because a reload also rejects the logins that it interrupts
		return nil, bus.E(bus.Unavailable, "cannot log in to NATS, because the servers refuse the key: %s", causes).
			WithHint("check that the seed file belongs to this cluster: unibusctl env; if another operator has replaced it: " +
				"unibusctl recovery use FILE")
	}
	if hasTimedOut { // a timeout says nothing about the quorum
		timeoutErr := bus.E(bus.Unavailable, "cannot connect to any server: %s", causes)
		timeoutErr.Err = context.DeadlineExceeded
		return nil, timeoutErr.WithHint("unibusctl cluster status")
	}
	return nil, bus.E(bus.Unavailable, "no quorum: %s", causes).WithHint("unibusctl cluster status")
}

// MapConcurrently calls fn for all items concurrently. It returns the results in the same order, and the joined errors.
func MapConcurrently[T, A any](items []T, fn func(T) (A, error)) ([]A, error) {
	results := make([]A, len(items))
	errs := make([]error, len(items))
	var wg sync.WaitGroup
	for i, item := range items {
		wg.Go(func() { results[i], errs[i] = fn(item) })
	}
	wg.Wait()
	return results, errors.Join(errs...)
}

// SplitURLs splits a comma-separated list of URLs, and trims the spaces around each.
func SplitURLs(list string) (urls []string) {
	for u := range strings.SplitSeq(list, ",") {
		urls = append(urls, strings.TrimSpace(u))
	}
	return urls
}

// DeriveNATSURLs guesses the NATS URLs from a comma-separated list of API URLs. It keeps the hosts, and if an API port
// is slightly above the default, it raises the NATS port by the same offset. Invalid URLs are skipped.
func DeriveNATSURLs(apiURLs string) string {
	var out []string
	for raw := range strings.SplitSeq(apiURLs, ",") {
		u, err := url.Parse(strings.TrimSpace(raw))
		if err != nil {
			continue
		}

		const maxOffset = 999 // a higher offset would reach the default port of the admin listener
		defaults := inventory.DefaultPorts()
		port := defaults.NATS
		if p, err := strconv.Atoi(u.Port()); err == nil && p >= defaults.API && p <= defaults.API+maxOffset {
			port += p - defaults.API
		}
		out = append(out, "tls://"+net.JoinHostPort(u.Hostname(), strconv.Itoa(port)))
	}
	return strings.Join(out, ",")
}

// WebSocketURLs converts API URLs to the comma-separated wss:// URLs at which standard NATS clients can connect.
func WebSocketURLs(apiURLs []string) string {
	var out []string
	for _, raw := range apiURLs {
		u := url.URL{Host: strings.TrimPrefix(strings.Trim(raw, " /"), "https://")}
		out = append(out, "wss://"+net.JoinHostPort(u.Hostname(), cmp.Or(u.Port(), "443"))+protocol.WebSocketPath)
	}
	return strings.Join(out, ",")
}

// WithoutUserinfo masks any password or token in a list of NATS URLs, so that the list can be printed.
func WithoutUserinfo(urls string) string { return userinfoPattern.ReplaceAllString(urls, "//xxxxx@") }

var userinfoPattern = regexp.MustCompile(`//[^/,]*@`)

// HostPort returns the host:port of a URL.
func HostPort(raw string) string {
	if u, err := url.Parse(raw); err == nil && u.Host != "" {
		return u.Host
	}
	return raw
}
