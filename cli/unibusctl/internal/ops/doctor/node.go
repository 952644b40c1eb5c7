package doctor

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"fmt"
	"maps"
	"net"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"

	"unibus.internal/bus"
	"unibus.internal/bus/sys"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/lint"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/term"
)

// checkServer reads the INFO of a server, and checks that the server belongs to this
// cluster.
func (c *checker) checkServer(ctx context.Context, n *targetNode) {
	ctx, cancel := context.WithTimeout(ctx, c.stepTimeout(requestTimeout))
	defer cancel()
	began := time.Now()
	info, err := sys.ReadInfo(ctx, nodes.HostPort(n.natsURL))
	if err != nil {
		c.addError(term.Critical, n.name, "nats.tls", "systemctl status unibus-nats, on the node", fmt.Errorf("%w: %w", errSilent, err))
		return
	}
	c.roundTrip.CompareAndSwap(0, int64(time.Since(began)/2)) // one for TCP, one for INFO
	n.info = info
	if n.inventoryEntry == nil && info.Name != "" {
		n.name = info.Name
	}
	switch {
	case n.inventoryEntry != nil && info.Name != n.name:
		err = newViolation("another server answers there: " + term.Quote(info.Name))
	case !info.AuthRequired:
		err = newViolation("lets clients in without authentication")
	case !info.TLSRequired:
		err = newViolation("does not require TLS")
	default:
		err = c.tryHandshake(ctx, nodes.HostPort(n.natsURL))
	}
	c.addResult(n.name, "nats.tls", bus.Command("unibusctl pki status --connect %s", nodes.HostPort(n.natsURL)),
		"TLS, signed by the CA of --ca", err)
	why := ""
	if !sys.VersionAllowed(info.Version) {
		why = fmt.Sprintf("runs nats-server %s; the oldest allowed is %s", term.Quote(info.Version), sys.OldestVersion)
	}
	c.addPassOrFail(n.name, "nats.version", "install nats-server v"+sys.OldestVersion+" or newer, one node at a time",
		"nats-server "+info.Version, why)
}

// tryHandshake returns an error unless a client that trusts --ca can connect to a port.
func (c *checker) tryHandshake(ctx context.Context, address string) error {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()
	trust, err := sys.TLSConfig(c.Reach.CA)
	if err != nil {
		return err
	}
	trust.ServerName, _, _ = net.SplitHostPort(address)
	session := tls.Client(sys.NewTLSConn(conn), trust)
	switch err := session.HandshakeContext(ctx); {
	case err == nil:
		return nil
	case ctx.Err() != nil:
		return fmt.Errorf("no TLS handshake: %w", err)
	default:
		return term.Reworded(
			"its certificate is not trusted by --ca",
			"its certificate is not good for --ca").Wrap(err)
	}
}

// checkNode runs those checks of one node that do not require logging in as a test user.
func (c *checker) checkNode(ctx context.Context, n *targetNode) {
	var work sync.WaitGroup
	work.Go(func() { c.checkAPI(ctx, n) })
	if n.apiURL != "" {
		work.Go(func() {
			c.checkCertificate(ctx, n, "cert.api", remote.Port{Address: nodes.HostPort(n.apiURL), CertRole: string(pki.APILeaf)})
		})
	}
	if n.inventoryEntry != nil {
		route := remote.RoutePort(c.Inventory, *n.inventoryEntry, c.Access)
		work.Go(func() { c.checkCertificate(ctx, n, "cert.route", route) })
		work.Go(func() { c.checkRouteTLS(ctx, n, route) })
		work.Go(func() { c.checkLoopback(ctx, n) })
	}
	if n.info.ID != "" {
		work.Go(func() {
			c.checkCertificate(ctx, n, "cert.client", remote.Port{Address: nodes.HostPort(n.natsURL), CertRole: string(pki.ServerLeaf)})
		})
		work.Go(func() { c.checkRejectsUnauthenticated(n) })
		work.Go(func() { c.checkVarz(ctx, n) })
	}
	work.Wait()
}

// checkAPI checks a node's membership service, and finds out whether it offers WebSocket.
func (c *checker) checkAPI(ctx context.Context, n *targetNode) {
	isReady := c.checkMembership(ctx, n)
	n.offersWebSocket <- isReady && c.offersWebSocket(ctx, n)
}

// checkRejectsUnauthenticated tries to connect without a key, and with a key that is not
// registered.
func (c *checker) checkRejectsUnauthenticated(n *targetNode) {
	kp, _ := nkeys.CreateUser() // the system always has randomness
	pub, _ := kp.PublicKey()
	c.checkConnectionRefused(n, "deny.anonymous", "unibusctl config check --dir /etc/unibus, on the node")
	c.checkConnectionRefused(n, "deny.unknown", "journalctl -u unibus-authcallout, on the node", nats.Nkey(pub, kp.Sign))
}

// checkConnectionRefused checks that the server refuses a connection. No answer is a failure
// too.
func (c *checker) checkConnectionRefused(n *targetNode, check, next string, with ...nats.Option) {
	started := c.Now()
	nc, err := nats.Connect(n.natsURL, c.probeOptions(with...)...)
	took := c.Now().Sub(started).Round(time.Millisecond)
	switch {
	case err == nil:
		nc.Close()
		c.addCheck(term.Critical, n.name, check, next, "ADMITTED")
	case errors.Is(err, nats.ErrAuthorization):
		c.addCheck(term.OK, n.name, check, "", "refused in %s", took)
	default:
		c.addError(term.Critical, n.name, check, next, unansweredLoginError(err))
	}
}

// unansweredLoginError describes a test login that should have been rejected, but failed in another way. It must not read as if
// the server had accepted the login.
func unansweredLoginError(err error) error {
	return fmt.Errorf("was not refused, but got no answer, so it didn't get in either (the node may be overloaded): %w", err)
}

// checkMembership checks the /healthz endpoint of a node's membership service, and compares the response's Date header with
// the local clock.
func (c *checker) checkMembership(ctx context.Context, n *targetNode) (isReady bool) {
	if n.apiURL == "" {
		c.addMissingFlag("the API of "+n.name, "its --api-url")
		return false
	}
	h, offset, err := c.fetchHealth(ctx, n)
	if err != nil {
		return false // checkServer has reported it
	}
	c.mu.Lock()
	c.health = append(c.health, h)
	c.mu.Unlock()
	severity := term.Critical
	next := "unibusctl cluster status"
	var why term.Text
	switch {
	case !h.Reached:
		err := fmt.Errorf("%w: %s", errSilent, h.Error)
		if hasBadCertificate := h.Hint != ""; hasBadCertificate {
			err = errors.New(err.Error())
		}
		c.addError(severity, n.name, "membership", "systemctl status unibus-membership, on the node", err)
		return false
	case n.inventoryEntry != nil && h.Node != n.name:
		why = term.Textf("another node answers there: %s", term.Quote(h.Node))
	case !h.Ready:
		why = term.Reworded("is not ready: %s", "may not serve: %s", h.Error)
	case h.Status != "ok": // Critical, so that a rollout does not take another node down now
		why = term.Reworded("is serving despite a fault: %s", "serves in spite of a fault: %s", h.Error)
	case h.UnavailableStreams > 0:
		why = term.Textf("serves, but %s", h.Error)
	case h.Error != "":
		severity = term.Warning
		why = term.Textf("serves, but %s", h.Error)
	default:
		severity = term.OK
		why = term.Textf("healthz 200, %s", h.Version)
	}
	c.addText(severity, n.name, "membership", next, why)
	c.checkClock(ctx, n, h, offset)
	return h.Ready
}

// checkCertificate checks the certificate of a port.
func (c *checker) checkCertificate(ctx context.Context, n *targetNode, check string, port remote.Port) {
	port.Timeout = c.stepTimeout(requestTimeout)
	shown, err := port.Probe(ctx)
	if err != nil && port.CertRole == string(pki.RouteLeaf) {
		c.addRouteError(n, check, err)
		return
	}
	if err != nil {
		c.addError(term.Critical, n.name, check, bus.Command("unibusctl pki status --connect %s", port.Address), err)
		return
	}
	next := nodes.RenewCommand(n.name)
	row := pki.PortCertStatus(shown, c.Now())
	if row.Severity != term.OK {
		c.addText(row.Severity, n.name, check, next, row.NoteText())
		return
	}
	if port.CertRole != string(pki.RouteLeaf) {
		ctx, cancel := context.WithTimeout(ctx, port.Timeout)
		defer cancel()
		if err := c.tryHandshake(ctx, port.Address); err != nil {
			if nodes.IsTimeout(err) { // a new certificate would not help
				next = "unibusctl cluster status"
			}
			c.addError(term.Critical, n.name, check, next, err)
			return
		}
	}
	c.addCheck(term.OK, n.name, check, "", "%d days left", row.Days)
}

// addRouteError records that a route port has given no answer.
func (c *checker) addRouteError(n *targetNode, check string, err error) {
	switch {
	case !errors.Is(err, remote.ErrNoTunnel):
		c.addError(term.Critical, n.name, check, "systemctl status unibus-nats, on the node", err)
	case c.MaySkipRoutes:
		c.addSkipped("the route port of " + n.name + ": it needs your ssh login there")
	default:
		c.addError(term.Critical, n.name, check, "unibusctl cluster login", err)
	}
}

// checkRouteTLS checks that the server refuses route connections that present no certificate or one from a foreign CA. When
// run on the node itself, it also checks that the server's client-facing certificate is refused.
func (c *checker) checkRouteTLS(ctx context.Context, n *targetNode, port remote.Port) {
	tries := map[term.Text][]tls.Certificate{term.Textf("no certificate"): nil}
	if own, err := (pki.Issuer{Now: c.Now(), Rand: rand.Reader}).NewCA(pki.ClusterCA); err == nil {
		tries[term.Reworded("a certificate of another CA", "a certificate of another authority")] = []tls.Certificate{{Certificate: [][]byte{own.Cert.Raw}, PrivateKey: own.Key}}
	}
	if c.Etc != "" && c.Node == n.name {
		leaf := pki.LeafDir(filepath.Join(c.Etc, "tls"))
		if pair, err := tls.LoadX509KeyPair(leaf.Cert(pki.ServerLeaf), leaf.Key(pki.ServerLeaf)); err == nil {
			tries[term.Textf("a certificate of the client CA")] = []tls.Certificate{pair}
		}
	}
	kinds := slices.SortedFunc(maps.Keys(tries), func(x, y term.Text) int { return strings.Compare(x.Released, y.Released) })
	_, err := nodes.MapConcurrently(kinds, func(with term.Text) (_ struct{}, err error) {
		if err = c.tryRoute(ctx, port, tries[with]); err != nil {
			err = term.Textf("with %s", with).Wrap(err)
		}
		return struct{}{}, err
	})
	switch {
	case err == nil:
		c.addText(term.OK, n.name, "route.tls", "", term.Reworded(
			"TLS only, and %d unauthenticated routes refused",
			"TLS only, and %d strangers refused", len(tries)))
	case errors.As(err, new(violationError)):
		c.addError(term.Critical, n.name, "route.tls",
			"unibusctl config check --dir /etc/unibus, on the node: cluster { tls { verify: true } }", err)
	default:
		c.addRouteError(n, "route.tls", err)
	}
}

// tryRoute tries to open a route. It returns nil if the server closes the
// connection, else what is wrong. With TLS 1.3 the client's handshake ends before
// the server has checked the client's certificate, so only the first read shows
// whether the server accepted it.
func (c *checker) tryRoute(ctx context.Context, port remote.Port, certs []tls.Certificate) error {
	port.Timeout = c.stepTimeout(requestTimeout)
	conn, err := port.Dial(ctx)
	if err != nil {
		return fmt.Errorf("does not answer: %w", err)
	}
	defer func() { _ = conn.Close() }()
	ctx, cancel := context.WithTimeout(ctx, port.Timeout)
	defer cancel()
	by, _ := ctx.Deadline()
	_ = conn.SetDeadline(by)
	session := tls.Client(conn, &tls.Config{
		// cert.route checks the server's certificate; here only the client's
		// matters.
		InsecureSkipVerify: true,
		MinVersion:         tls.VersionTLS12,
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			if len(certs) == 0 {
				return &tls.Certificate{}, nil
			}
			return &certs[0], nil
		},
	})
	if err := session.HandshakeContext(ctx); err != nil {
		if _, plain := errors.AsType[tls.RecordHeaderError](err); plain {
			return newViolation("uses plaintext, not TLS")
		}
		return unlessRefused(err)
	}
	if _, err := session.Read(make([]byte, 1)); err != nil {
		return unlessRefused(err)
	}
	return violationError{term.Reworded(
		"the server accepted the connection, which it must refuse",
		"ADMITTED: the server continued the connection").Err()}
}

// unlessRefused returns nil if err is the server's refusal, and not the end of the wait for it. A server that refuses a
// connection closes it at once.
func unlessRefused(err error) error {
	if errors.Is(err, remote.ErrNoTunnel) {
		return err
	}
	if nodes.IsTimeout(err) || errors.Is(err, context.Canceled) {
		return fmt.Errorf("was not refused in time: %w", err)
	}
	return nil
}

// checkLoopback checks that a node's loopback-only ports are not reachable on its other addresses.
func (c *checker) checkLoopback(ctx context.Context, n *targetNode) {
	ctx, cancel := context.WithTimeout(ctx, c.stepTimeout(time.Second))
	defer cancel()
	own := ownAddresses()
	var addresses []string
	isThisMachine := false
	for _, address := range n.inventoryEntry.Addresses() {
		ip := net.ParseIP(address)
		isLoopback := ip.IsLoopback() // false for a DNS name, whose ip is nil
		if isLoopback || slices.Contains(own, ip.String()) {
			isThisMachine = true
		}
		if !isLoopback {
			addresses = append(addresses, address)
		}
	}
	if isThisMachine {
		addresses = append(addresses, own...)
	}
	if len(addresses) == 0 {
		c.addSkipped("monitors from outside: this machine has no address but loopback")
		return
	}
	listeners := map[string]int{
		"monitor":                     n.inventoryEntry.Ports.Monitor,
		"membership's admin listener": n.inventoryEntry.Ports.MembershipAdmin, "authcallout's admin listener": n.inventoryEntry.Ports.AuthcalloutAdmin,
	}
	var mu sync.Mutex
	open := []string{}
	var work sync.WaitGroup
	for name, port := range listeners {
		for _, address := range addresses {
			work.Go(func() {
				conn, err := new(net.Dialer).DialContext(ctx, "tcp", net.JoinHostPort(address, strconv.Itoa(port)))
				if err != nil {
					return
				}
				_ = conn.Close()
				mu.Lock()
				defer mu.Unlock()
				open = append(open, fmt.Sprintf("%s answers on %s:%d", name, address, port))
			})
		}
	}
	work.Wait()
	if len(open) == 0 && n.info.ID == "" { // every port of a dead node is closed, and nats.tls has reported that
		return
	}
	if len(open) == 0 && c.isOutOfTime() { // silence proves nothing then
		c.addError(term.Unknown, n.name, "monitor.loopback", "", context.DeadlineExceeded)
		return
	}
	if len(open) == 0 {
		c.addText(term.OK, n.name, "monitor.loopback", "", term.Reworded(
			"not reachable from other machines",
			"not to be reached from outside"))
		return
	}
	slices.Sort(open)
	c.addCheck(term.Critical, n.name, "monitor.loopback",
		"on the node, bind the listener to 127.0.0.1: http in nats/node.conf, or UNIBUS_ADMIN_LISTEN in membership.env or authcallout.env",
		"%s", strings.Join(open, "; "))
}

// ownAddresses returns the addresses of this machine, except loopback and
// link-local ones.
func ownAddresses() (out []string) {
	all, err := net.InterfaceAddrs()
	if err != nil {
		return nil
	}
	for _, a := range all {
		if n, ok := a.(*net.IPNet); ok && !n.IP.IsLoopback() && !n.IP.IsLinkLocalUnicast() {
			out = append(out, n.IP.String())
		}
	}
	return out
}

// checkVarz checks the configuration that a server reports in VARZ.
func (c *checker) checkVarz(ctx context.Context, n *targetNode) {
	ctx, cancel := context.WithTimeout(ctx, c.stepTimeout(requestTimeout))
	defer cancel()
	varz, asked, err := fetchVarz(ctx, c.Reach, n.natsURL, n.inventoryEntry)
	if !asked {
		c.addMissingFlag("the state of the server of "+n.name, "--sys-seed")
		return
	}
	if err != nil {
		c.addError(term.Unknown, n.name, "listeners", "nats --context unibus-sys server report",
			fmt.Errorf("the server does not report its state: %w", err))
		return
	}
	c.connections.Add(int64(varz.Connections))
	passed := "no leafnode, websocket, mqtt or gateway; the monitor on loopback"
	foreignLeafPort := varz.Leaf.Port
	if len(sys.LeafAccountsIn(varz.Metadata)) > 0 { // the node's health says whether that listener has logins of its own
		passed = fmt.Sprintf("leaf nodes on port %d; no websocket, mqtt or gateway; the monitor on loopback", varz.Leaf.Port)
		foreignLeafPort = 0
	}
	why := []string{}
	for name, port := range map[string]int{
		"gateway": varz.Gateway.Port, "leafnode": foreignLeafPort, "mqtt": varz.MQTT.Port,
		"websocket": varz.Websocket.Port, "https monitor": varz.HTTPSPort,
	} {
		if port != 0 {
			why = append(why, fmt.Sprintf("%s listener on port %d", name, port))
		}
	}
	if len(varz.Leaf.Remotes) > 0 {
		why = append(why, "leafnode remotes")
	}
	if !inventory.IsLoopback(varz.HTTPHost) {
		why = append(why, fmt.Sprintf("the monitor is bound to %s, not to loopback", term.Quote(varz.HTTPHost)))
	}
	slices.Sort(why)
	c.addPassOrFail(n.name, "listeners", "unibusctl config check --dir /etc/unibus, on the node", passed, strings.Join(why, "; "))
	fault := ""
	if config := varz.JetStream.Config; config == nil || !config.SyncAlways || !config.Strict {
		fault = "jetstream is off, or runs without sync_interval: always or strict: true"
	}
	c.addPassOrFail(n.name, "durability", "unibusctl config check --dir /etc/unibus, on the node",
		"every write is synced before it is acknowledged", fault)
	c.checkConfigDrift(ctx, n, varz.ConfigDigest)
}

// fetchVarz reads a server's VARZ. It uses the system account if reach has its seed, and otherwise the HTTP monitoring port,
// which is reachable only on the node itself. asked is false if neither is possible.
func fetchVarz(ctx context.Context, reach nodes.Reach, natsURL string, known *inventory.Node) (varz sys.Varz, asked bool, err error) {
	if reach.SysSeed != "" {
		varz, err = reach.Varz(ctx, natsURL)
		return varz, true, err
	}
	isOwn := func(address string) bool {
		return inventory.IsLoopback(address) || slices.Contains(ownAddresses(), address)
	}
	if known == nil || !slices.ContainsFunc(known.Addresses(), isOwn) {
		return varz, false, nil
	}
	monitor, err := sys.NewMonitor(fmt.Sprintf("http://127.0.0.1:%d", known.Ports.Monitor))
	if err == nil {
		varz, err = monitor.Varz(ctx)
	}
	return varz, true, err
}

var digestPattern = regexp.MustCompile(`[0-9a-f]{64}`)

// checkConfigDrift checks that the server's running configuration, whose digest is runs, matches the one on disk.
func (c *checker) checkConfigDrift(ctx context.Context, n *targetNode, runs string) {
	if c.Etc == "" || c.Node != n.name {
		return
	}
	binary, err := lint.FindServer(c.Server)
	if err != nil {
		c.addError(term.Unknown, n.name, "config", "--nats-server BINARY", fmt.Errorf("not compared: %w", err))
		return
	}
	disk, err := lint.Digest(ctx, binary, c.Etc)
	why := ""
	switch {
	case err != nil && ctx.Err() != nil:
		c.addError(term.Unknown, n.name, "config", bus.Command("unibusctl config check --dir %s", c.Etc), fmt.Errorf("not compared: %w", ctx.Err()))
		return
	case err != nil:
		why = "the server refuses the configuration on disk: " + term.OneLine(err.Error())
	case disk == "" || disk != digestPattern.FindString(runs):
		why = "the server runs another configuration than the one on disk"
	}
	c.addPassOrFail(n.name, "config", bus.Command("unibusctl config check --dir %s, then reload the server", c.Etc),
		"the server runs the configuration on disk", why)
}
