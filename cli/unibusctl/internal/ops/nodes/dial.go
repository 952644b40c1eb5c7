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
	"unibus.internal/bus/sys"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/term"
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

	OpsSeed, SysSeed string // files of the nkeys ops and sys; may be empty

	Pings   time.Duration // as in sys.ConnectOptions
	Timeout time.Duration // the value of --timeout, or 0: see StepTimeout

	// OnCompared, if not nil, is replica.CheckOptions.OnProgress for all comparisons of replicas. It is called concurrently.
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
		return &term.UsageError{
			Problem: "cannot verify the servers, because the CA is not known: set --ca FILE or UNIBUS_CA",
			Next:    "unibusctl env", Kind: term.MissingProfile,
		}
	}
	return nil
}

// DialOps connects to CTRL, the NATS account of the control-plane state, with the operator's key in r.OpsSeed. It refuses a
// seed file that others can read.
func (r Reach) DialOps(ctx context.Context) (*nats.Conn, error) {
	return r.dialWithSeedCheck(ctx, r.OpsSeed, "_INBOX_ops")
}

// DialSys connects to the NATS system account with the key in r.SysSeed. It refuses a seed file that others can read.
func (r Reach) DialSys(ctx context.Context) (*nats.Conn, error) {
	return r.dialWithSeedCheck(ctx, r.SysSeed, sysInbox)
}

func (r Reach) dialWithSeedCheck(ctx context.Context, seed, inbox string) (*nats.Conn, error) {
	if _, err := bus.ReadSecret(seed); err != nil {
		return nil, err
	}
	return r.Dial(ctx, seed, inbox)
}

const sysInbox = "_INBOX_sys"

// DialSysAt is like DialSys but connects to the named node's server if it is among r.NATS. A reload may reopen that server's
// routes, which would lose a response sent through another server.
func (r Reach) DialSysAt(ctx context.Context, node string) (*nats.Conn, error) {
	for _, u := range r.NATS {
		switch nc, err := r.dialOne(u, r.SysSeed, sysInbox, r.StepTimeout(dialTimeout)); {
		case err != nil:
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
		URL: url, SeedFile: seed, CAFile: r.CA, Name: term.Program, Inbox: inbox, Timeout: timeout, Pings: r.Pings, Once: true,
	})
}

// Varz asks the server at one URL for its VARZ. It connects with the key sys.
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

// dialFirst does the work of Dial. dial connects to one server.
func (r Reach) dialFirst(ctx context.Context, dial func(url string, timeout time.Duration) (*nats.Conn, error)) (*nats.Conn, error) {
	if err := r.requireCA(); err != nil {
		return nil, err
	}
	type dialed struct {
		nc    *nats.Conn
		alone bool
		err   error
	}
	timeout := r.StepTimeout(dialTimeout)
	if by, ok := ctx.Deadline(); ok { // dials run concurrently, so each may use the caller's whole deadline
		timeout = min(max(time.Until(by), dialTimeout), MaxDialTimeout)
	}
	results := make(chan dialed, len(r.NATS))
	for _, u := range r.NATS {
		go func() {
			nc, err := dial(u, timeout)
			results <- dialed{nc, err == nil && len(r.NATS) > 1 && sys.IsLeaderless(nc, leaderCheckTimeout), err}
		}()
	}
	var failures []string
	var isolated *nats.Conn
	hasTimedOut, isRefused := false, false
	for n := range r.NATS {
		select {
		case d := <-results:
			if d.alone && isolated == nil {
				isolated = d.nc
				continue
			}
			if d.err == nil {
				go func() {
					if isolated != nil {
						isolated.Close()
					}
					for range len(r.NATS) - n - 1 {
						if late := <-results; late.nc != nil {
							late.nc.Close()
						}
					}
				}()
				return d.nc, nil
			}
			if code := bus.CodeOf(d.err); code != bus.Unavailable {
				return nil, d.err
			}
			failures = append(failures, d.err.Error())
			hasTimedOut = hasTimedOut || IsTimeout(d.err)
			isRefused = isRefused || errors.Is(d.err, nats.ErrAuthorization)
		case <-ctx.Done():
			failures = append(failures, "no answer in time")
			hasTimedOut = true
		}
	}
	if isolated != nil {
		return isolated, nil
	}
	if trust, err := sys.TLSConfig(r.CA); err == nil && ctx.Err() == nil {
		if err := sys.CheckServers(ctx, r.NATS, trust); err != nil {
			return nil, err
		}
	}
	slices.Sort(failures)
	causes := strings.Join(slices.Compact(failures), "; ")
	if isRefused { // still unavailable, because a reload also refuses the logins that it interrupts
		return nil, bus.E(bus.Unavailable, "cannot log in to NATS, because the servers refuse the key: %s", causes).
			WithHint("check that the seed file belongs to this cluster: unibusctl env; if another operator has replaced it: " +
				"unibusctl recovery use FILE")
	}
	if hasTimedOut { // that says nothing about a quorum
		late := bus.E(bus.Unavailable, "cannot connect to any server: %s", causes)
		late.Err = context.DeadlineExceeded
		return nil, late.WithHint("unibusctl cluster status")
	}
	return nil, bus.E(bus.Unavailable, "no quorum: %s", causes).WithHint("unibusctl cluster status")
}

// MapConcurrently calls fn for all items concurrently. It returns the results in the same order, and the joined errors.
func MapConcurrently[T, A any](all []T, fn func(T) (A, error)) ([]A, error) {
	results := make([]A, len(all))
	errs := make([]error, len(all))
	var wait sync.WaitGroup
	for i, one := range all {
		wait.Go(func() { results[i], errs[i] = fn(one) })
	}
	wait.Wait()
	return results, errors.Join(errs...)
}

// SplitURLs splits a comma list.
func SplitURLs(list string) (urls []string) {
	for u := range strings.SplitSeq(list, ",") {
		urls = append(urls, strings.TrimSpace(u))
	}
	return urls
}

// DeriveNATSURLs guesses the NATS URLs from a comma-separated list of API URLs. It keeps the hosts, and gives each NATS port
// the offset that the API port has from its default.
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
		out = append(out, "wss://"+net.JoinHostPort(u.Hostname(), cmp.Or(u.Port(), "443"))+bus.WebSocketPath)
	}
	return strings.Join(out, ",")
}

// WithoutUserinfo hides the password or token that a NATS URL may contain. It is for
// values that are printed; the setting keeps the password.
func WithoutUserinfo(urls string) string { return userinfoPattern.ReplaceAllString(urls, "//xxxxx@") }

var userinfoPattern = regexp.MustCompile(`//[^/,]*@`)

// HostPort returns the host:port of a URL.
func HostPort(raw string) string {
	if u, err := url.Parse(raw); err == nil && u.Host != "" {
		return u.Host
	}
	return raw
}
