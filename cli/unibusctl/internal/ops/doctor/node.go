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
	"unibus.internal/bus/wire/natsinfo"
	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/lint"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/internal/wording"
)

// checkServer reads a server's INFO into n.info, and checks that the server belongs to this cluster, requires TLS and
// authentication, and runs an allowed version.
func (c *checker) checkServer(ctx context.Context, n *targetNode) {
	ctx, cancel := context.WithTimeout(ctx, c.stepTimeout(requestTimeout))
	defer cancel()

	began := time.Now()
	info, err := natsinfo.ReadInfo(ctx, nodes.HostPort(n.natsURL))
	if err != nil {
		c.addError(diag.Critical, n.name, "nats.tls", "systemctl status unibus-nats, on the node", fmt.Errorf("%w: %w", errNoResponse, err))
		return
	}

	// Remember the round trip time to the first server that answers. Reading the INFO took two round trips: one for
	// TCP, and one for the INFO.
	c.roundTrip.CompareAndSwap(0, int64(time.Since(began)/2))
	n.info = info
	if n.inventoryEntry == nil && info.Name != "" {
		n.name = info.Name
	}

	switch {
	case n.inventoryEntry != nil && info.Name != n.name:
		err = newViolation("another server answers there: " + wording.Quote(info.Name))
	case !info.AuthRequired:
		err = newViolation("lets clients in without authentication")
	case !info.TLSRequired:
		err = newViolation("does not require TLS")
	default:
		err = c.tryHandshake(ctx, nodes.HostPort(n.natsURL))
	}
	c.addOKOrError(n.name, "nats.tls", bus.Command("unibusctl pki status --connect %s", nodes.HostPort(n.natsURL)),
		"TLS, signed by the CA of --ca", err)

	versionProblem := ""
	if !sys.VersionAllowed(info.Version) {
		versionProblem = fmt.Sprintf("runs nats-server %s; the oldest allowed is %s", wording.Quote(info.Version), sys.OldestVersion)
	}
	c.addPassOrFail(n.name, "nats.version", "install nats-server v"+sys.OldestVersion+" or newer, one node at a time",
		"nats-server "+info.Version, versionProblem)
}

// tryHandshake returns an error unless a client that trusts --ca can complete a TLS handshake with address.
func (c *checker) tryHandshake(ctx context.Context, address string) error {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()

	tlsConfig, err := sys.TLSConfig(c.Reach.CA)
	if err != nil {
		return err
	}
	tlsConfig.ServerName, _, _ = net.SplitHostPort(address)

	tlsConn := tls.Client(natsinfo.NewTLSConn(conn), tlsConfig)
	switch err := tlsConn.HandshakeContext(ctx); {
	case err == nil:
		return nil
	case ctx.Err() != nil:
		return fmt.Errorf("no TLS handshake: %w", err)
	default:
		return fmt.Errorf("its certificate is not trusted by --ca: %w", err)
	}
}

// checkNode runs, in parallel, the checks of one node that don't require logging in as a test user.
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
	if n.info.ID != "" { // the server has responded
		work.Go(func() {
			c.checkCertificate(ctx, n, "cert.client", remote.Port{Address: nodes.HostPort(n.natsURL), CertRole: string(pki.ServerLeaf)})
		})
		work.Go(func() { c.checkRejectsUnauthenticated(n) })
		work.Go(func() { c.checkVarz(ctx, n) })
	}
	work.Wait()
}

// checkAPI checks a node's membership service, and sends to n.offersWebSocket whether it accepts WebSocket connections.
func (c *checker) checkAPI(ctx context.Context, n *targetNode) {
	isReady := c.checkMembership(ctx, n)
	n.offersWebSocket <- isReady && c.offersWebSocket(ctx, n)
}

// checkRejectsUnauthenticated checks that the server rejects a client without a key, and one with an unregistered key.
func (c *checker) checkRejectsUnauthenticated(n *targetNode) {
	kp, _ := nkeys.CreateUser(nkeys.AlgEd25519) // the system always has randomness
	pub, _ := kp.PublicKey()
	c.checkConnectionRefused(n, "deny.anonymous", "unibusctl config check --dir /etc/unibus, on the node")
	c.checkConnectionRefused(n, "deny.unknown", "journalctl -u unibus-authcallout, on the node", nats.Nkey(pub, kp.Sign))
}

// checkConnectionRefused tries a login that the server must reject, and records the result under the name check. It
// fails if the login succeeds, or gets no response.
func (c *checker) checkConnectionRefused(n *targetNode, check, hint string, loginOptions ...nats.Option) {
	started := c.Now()
	nc, err := nats.Connect(n.natsURL, c.probeOptions(loginOptions...)...)
	took := c.Now().Sub(started).Round(time.Millisecond)

	switch {
	case err == nil:
		nc.Close()
		c.addCheck(diag.Critical, n.name, check, hint, "ADMITTED")
	case errors.Is(err, nats.ErrAuthorization):
		c.addCheck(diag.OK, n.name, check, "", "refused in %s", took)
	default:
		c.addError(diag.Critical, n.name, check, hint, unansweredLoginError(err))
	}
}

// unansweredLoginError describes a test login that should have been rejected, but failed in another way. It must not read as if
// the server had accepted the login.
func unansweredLoginError(err error) error {
	return fmt.Errorf("was not refused, but got no answer, so it didn't get in either (the node may be overloaded): %w", err)
}

// checkMembership checks a node's membership service through its /healthz endpoint, and then the node's clock. It
// reports whether the service is ready.
func (c *checker) checkMembership(ctx context.Context, n *targetNode) (isReady bool) {
	if n.apiURL == "" {
		c.addMissingFlag("the API of "+n.name, "its --api-url")
		return false
	}

	health, offset, err := c.fetchHealth(ctx, n)
	if err != nil {
		return false // the CA can't be loaded, which checkServer has reported
	}

	c.mu.Lock()
	c.health = append(c.health, health)
	c.mu.Unlock()

	// Classify the response, the worst case first. Every case is Critical unless it says otherwise.
	severity := diag.Critical
	hint := "unibusctl cluster status"
	var detail string
	switch {
	case !health.Reached:
		// Wrapping errNoResponse marks the node as silent in the report.
		err := fmt.Errorf("%w: %s", errNoResponse, health.Error)

		// A node with a bad certificate also counts as not reached, and is the only such case with a hint. It isn't
		// silent, so flatten the error, which keeps the text but drops the mark.
		if hasBadCertificate := health.Hint != ""; hasBadCertificate {
			err = errors.New(err.Error())
		}
		c.addError(severity, n.name, "membership", "systemctl status unibus-membership, on the node", err)
		return false
	case n.inventoryEntry != nil && health.Node != n.name: // the wrong node is at this address
		detail = fmt.Sprintf("another node answers there: %s", wording.Quote(health.Node))
	case !health.Ready:
		detail = fmt.Sprintf("is not ready: %s", health.Error)
	case health.Status != "ok": // the node has a fault, so a rollout must not take another node down now
		detail = fmt.Sprintf("is serving despite a fault: %s", health.Error)
	case health.UnavailableStreams > 0: // the node is fine, but some streams have too few working replicas
		detail = fmt.Sprintf("serves, but %s", health.Error)
	case health.Error != "": // a lesser problem
		severity = diag.Warning
		detail = fmt.Sprintf("serves, but %s", health.Error)
	default:
		severity = diag.OK
		detail = fmt.Sprintf("healthz 200, %s", health.Version)
	}

	c.addCheck(severity, n.name, "membership", hint, "%s", detail)
	c.checkClock(ctx, n, health, offset)
	return health.Ready
}

// checkCertificate checks the certificate that a node presents on port, and records the result under the name check.
// The certificate must be valid and not about to expire.
func (c *checker) checkCertificate(ctx context.Context, n *targetNode, check string, port remote.Port) {
	port.Timeout = c.stepTimeout(requestTimeout)
	presented, err := port.Probe(ctx)
	if err != nil && port.CertRole == string(pki.RouteLeaf) {
		c.addRouteError(n, check, err)
		return
	}
	if err != nil {
		c.addError(diag.Critical, n.name, check, bus.Command("unibusctl pki status --connect %s", port.Address), err)
		return
	}

	hint := nodes.RenewCommand(n.name)
	status := pki.PortCertStatus(presented, c.Now())
	if status.Severity != diag.OK {
		c.addCheck(status.Severity, n.name, check, hint, "%s", status.Note)
		return
	}

	// Clients must also trust the certificate. That doesn't apply to the route certificate, which only the nodes use.
	if port.CertRole != string(pki.RouteLeaf) {
		ctx, cancel := context.WithTimeout(ctx, port.Timeout)
		defer cancel()
		if err := c.tryHandshake(ctx, port.Address); err != nil {
			if nodes.IsTimeout(err) { // a new certificate would not help
				hint = "unibusctl cluster status"
			}
			c.addError(diag.Critical, n.name, check, hint, err)
			return
		}
	}
	c.addCheck(diag.OK, n.name, check, "", "%d days left", status.Days)
}

// addRouteError records that a node's route port couldn't be checked. Either the port didn't respond, or it is
// reachable only through an ssh tunnel that couldn't be opened. The latter is just skipped if c.MaySkipRoutes is set.
func (c *checker) addRouteError(n *targetNode, check string, err error) {
	switch {
	case !errors.Is(err, remote.ErrNoTunnel):
		c.addError(diag.Critical, n.name, check, "systemctl status unibus-nats, on the node", err)
	case c.MaySkipRoutes:
		c.addSkipped("the route port of " + n.name + ": it needs your ssh login there")
	default:
		c.addError(diag.Critical, n.name, check, "unibusctl cluster login", err)
	}
}

// checkRouteTLS checks that strangers can't join the cluster through the node's route port. It tries to open a route
// with each of these, all of which the server must reject:
//   - no certificate;
//   - a certificate from an unrelated CA;
//   - if doctor runs on the node, the server's certificate for clients, which is from the client CA rather than the
//     route CA.
func (c *checker) checkRouteTLS(ctx context.Context, n *targetNode, port remote.Port) {
	// attempts maps a label, for the error message, to the certificate to present.
	attempts := map[string][]tls.Certificate{"no certificate": nil}
	if foreignCA, err := (pki.Issuer{Now: c.Now(), Rand: rand.Reader}).NewCA(pki.ClusterCA); err == nil {
		// Make up a CA, and present its own self-signed certificate.
		attempts["a certificate of another CA"] = []tls.Certificate{{Certificate: [][]byte{foreignCA.Cert.Raw}, PrivateKey: foreignCA.Key}}
	}
	if c.Etc != "" && c.Node == n.name {
		tlsDir := pki.LeafDir(filepath.Join(c.Etc, "tls"))
		if pair, err := tls.LoadX509KeyPair(tlsDir.Cert(pki.ServerLeaf), tlsDir.Key(pki.ServerLeaf)); err == nil {
			attempts["a certificate of the client CA"] = []tls.Certificate{pair}
		}
	}

	// Try them all. Sorting the labels makes the reported error the same in every run.
	labels := slices.Sorted(maps.Keys(attempts))
	_, err := nodes.MapConcurrently(labels, func(label string) (_ struct{}, err error) {
		if err = c.tryRoute(ctx, port, attempts[label]); err != nil {
			err = fmt.Errorf("with %s: %w", label, err)
		}
		return struct{}{}, err
	})

	switch {
	case err == nil:
		c.addCheck(diag.OK, n.name, "route.tls", "",
			"TLS only, and %d unauthenticated routes refused", len(attempts))
	case errors.As(err, new(violationError)): // the server accepted a route
		c.addError(diag.Critical, n.name, "route.tls",
			"unibusctl config check --dir /etc/unibus, on the node: cluster { tls { verify: true } }", err)
	default: // the port couldn't be tested
		c.addRouteError(n, "route.tls", err)
	}
}

// tryRoute tries to open a route connection with the given client certificate, if any. It returns nil if the server
// rejects the connection, as it should.
func (c *checker) tryRoute(ctx context.Context, port remote.Port, certs []tls.Certificate) error {
	port.Timeout = c.stepTimeout(requestTimeout)
	conn, err := port.Dial(ctx)
	if err != nil {
		return fmt.Errorf("does not answer: %w", err)
	}
	defer func() { _ = conn.Close() }()

	ctx, cancel := context.WithTimeout(ctx, port.Timeout)
	defer cancel()
	deadline, _ := ctx.Deadline()
	_ = conn.SetDeadline(deadline)

	tlsConn := tls.Client(conn, &tls.Config{
		// The cert.route check covers the server's certificate. Only the client's matters here.
		InsecureSkipVerify: true,
		MinVersion:         tls.VersionTLS12,
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			if len(certs) == 0 {
				return &tls.Certificate{}, nil
			}
			return &certs[0], nil
		},
	})

	if err := tlsConn.HandshakeContext(ctx); err != nil {
		if _, isPlaintext := errors.AsType[tls.RecordHeaderError](err); isPlaintext {
			return newViolation("uses plaintext, not TLS")
		}
		return ignoreRejection(err)
	}

	// With TLS 1.3, the client's handshake ends before the server has checked the client's certificate. Only the first
	// read shows whether the server accepted it.
	if _, err := tlsConn.Read(make([]byte, 1)); err != nil {
		return ignoreRejection(err)
	}
	return violationError{errors.New("the server accepted the connection, which it must refuse")}
}

// ignoreRejection returns nil if err means that the server rejected a connection, which it does by closing it
// immediately. A timeout or a failed ssh tunnel proves nothing, so it returns an error for those.
func ignoreRejection(err error) error {
	if errors.Is(err, remote.ErrNoTunnel) {
		return err
	}
	if nodes.IsTimeout(err) || errors.Is(err, context.Canceled) {
		return fmt.Errorf("was not refused in time: %w", err)
	}
	return nil
}

// checkLoopback checks that a node's monitor and admin ports, which must be loopback-only, aren't reachable on its
// other addresses.
func (c *checker) checkLoopback(ctx context.Context, n *targetNode) {
	ctx, cancel := context.WithTimeout(ctx, c.stepTimeout(time.Second))
	defer cancel()

	addresses := outsideAddresses(n.inventoryEntry.Addresses(), localAddresses())
	if len(addresses) == 0 {
		c.addSkipped("monitors from outside: this machine has no address but loopback")
		return
	}

	ports := n.inventoryEntry.Ports
	exposed := findOpenPorts(ctx, addresses, map[string]int{
		"monitor":                      ports.Monitor,
		"membership's admin listener":  ports.MembershipAdmin,
		"authcallout's admin listener": ports.AuthcalloutAdmin,
	})

	switch {
	case len(exposed) > 0:
		c.addCheck(diag.Critical, n.name, "monitor.loopback",
			"on the node, bind the listener to 127.0.0.1: http in nats/node.conf, or UNIBUS_ADMIN_LISTEN in membership.env or authcallout.env",
			"%s", strings.Join(exposed, "; "))
	case n.info.ID == "": // every port of a dead node is closed, and nats.tls has reported that
	case c.isOutOfTime(): // the dials were cut short, so their failure proves nothing
		c.addError(diag.Unknown, n.name, "monitor.loopback", "", context.DeadlineExceeded)
	default:
		c.addCheck(diag.OK, n.name, "monitor.loopback", "", "not reachable from other machines")
	}
}

// outsideAddresses returns the addresses at which other machines might reach a node: its own, apart from loopback. If
// the node runs on this host, they include all of hostAddresses.
func outsideAddresses(nodeAddresses, hostAddresses []string) (addresses []string) {
	isLocalNode := false
	for _, address := range nodeAddresses {
		ip := net.ParseIP(address)
		isLoopback := ip.IsLoopback() // false for a DNS name, whose ip is nil
		if isLoopback || slices.Contains(hostAddresses, ip.String()) {
			isLocalNode = true
		}
		if !isLoopback {
			addresses = append(addresses, address)
		}
	}
	if isLocalNode {
		addresses = append(addresses, hostAddresses...)
	}
	return addresses
}

// findOpenPorts dials each listener's port on each address, all at once. It returns a sorted description of those that
// accept the connection.
func findOpenPorts(ctx context.Context, addresses []string, portsByListener map[string]int) (open []string) {
	var mu sync.Mutex
	var dials sync.WaitGroup
	for name, port := range portsByListener {
		for _, address := range addresses {
			dials.Go(func() {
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
	dials.Wait()

	slices.Sort(open)
	return open
}

// localAddresses returns this host's IP addresses, except loopback and link-local ones.
func localAddresses() (addresses []string) {
	interfaceAddrs, err := net.InterfaceAddrs()
	if err != nil {
		return nil
	}
	for _, a := range interfaceAddrs {
		if n, ok := a.(*net.IPNet); ok && !n.IP.IsLoopback() && !n.IP.IsLinkLocalUnicast() {
			addresses = append(addresses, n.IP.String())
		}
	}
	return addresses
}

// checkVarz checks the configuration that a server reports in VARZ: that it has no listeners that bypass the auth
// callout, syncs every write, and runs the configuration that is on disk.
func (c *checker) checkVarz(ctx context.Context, n *targetNode) {
	ctx, cancel := context.WithTimeout(ctx, c.stepTimeout(requestTimeout))
	defer cancel()

	// couldAsk is false without the system account's seed, unless this host is the node.
	varz, couldAsk, err := fetchVarz(ctx, c.Reach, n.natsURL, n.inventoryEntry)
	if !couldAsk {
		c.addMissingFlag("the state of the server of "+n.name, "--sys-seed")
		return
	}
	if err != nil {
		c.addError(diag.Unknown, n.name, "listeners", "nats --context unibus-sys server report",
			fmt.Errorf("the server does not report its state: %w", err))
		return
	}
	c.connections.Add(int64(varz.Connections)) // the total tells checkPacing whether the cluster is busy

	c.checkListeners(n, varz)

	durabilityProblem := ""
	if config := varz.JetStream.Config; config == nil || !config.SyncAlways || !config.Strict {
		durabilityProblem = "jetstream is off, or runs without sync_interval: always or strict: true"
	}
	c.addPassOrFail(n.name, "durability", "unibusctl config check --dir /etc/unibus, on the node",
		"every write is synced before it is acknowledged", durabilityProblem)

	c.checkConfigDrift(ctx, n, varz.ConfigDigest)
}

// checkListeners checks that the server has no listener that would bypass the auth callout or expose the monitor.
func (c *checker) checkListeners(n *targetNode, varz sys.Varz) {
	okDetail := "no leafnode, websocket, mqtt or gateway; the monitor on loopback"
	unexpectedLeafPort := varz.Leaf.Port

	// A leaf node listener is expected if an account allows leaf nodes. Whether that listener has logins of its own,
	// which would bypass the auth callout, shows in the node's health instead.
	if len(sys.LeafAccountsIn(varz.Metadata)) > 0 {
		okDetail = fmt.Sprintf("leaf nodes on port %d; no websocket, mqtt or gateway; the monitor on loopback", varz.Leaf.Port)
		unexpectedLeafPort = 0
	}

	problems := []string{}
	for name, port := range map[string]int{
		"gateway": varz.Gateway.Port, "leafnode": unexpectedLeafPort, "mqtt": varz.MQTT.Port,
		"websocket": varz.Websocket.Port, "https monitor": varz.HTTPSPort,
	} {
		if port != 0 {
			problems = append(problems, fmt.Sprintf("%s listener on port %d", name, port))
		}
	}
	if len(varz.Leaf.Remotes) > 0 {
		problems = append(problems, "leafnode remotes")
	}
	if !inventory.IsLoopback(varz.HTTPHost) {
		problems = append(problems, fmt.Sprintf("the monitor is bound to %s, not to loopback", wording.Quote(varz.HTTPHost)))
	}
	slices.Sort(problems)
	c.addPassOrFail(n.name, "listeners", "unibusctl config check --dir /etc/unibus, on the node", okDetail, strings.Join(problems, "; "))
}

// fetchVarz reads a server's VARZ. It uses the system account if reach has its seed, and otherwise the HTTP monitoring
// port, which is reachable only on the node itself. entry is the node's inventory entry, or nil. couldAsk is false if
// neither way is possible.
func fetchVarz(ctx context.Context, reach nodes.Reach, natsURL string, entry *inventory.Node) (varz sys.Varz, couldAsk bool, err error) {
	if reach.SysSeed != "" {
		varz, err = reach.Varz(ctx, natsURL)
		return varz, true, err
	}

	isLocal := func(address string) bool {
		return inventory.IsLoopback(address) || slices.Contains(localAddresses(), address)
	}
	if entry == nil || !slices.ContainsFunc(entry.Addresses(), isLocal) {
		return varz, false, nil
	}

	monitor, err := sys.NewMonitor(fmt.Sprintf("http://127.0.0.1:%d", entry.Ports.Monitor))
	if err != nil {
		return varz, true, err
	}
	varz, err = monitor.Varz(ctx)
	return varz, true, err
}

var digestPattern = regexp.MustCompile(`[0-9a-f]{64}`)

// checkConfigDrift checks that the server's running configuration matches the one on disk. It does so only for the node
// whose configuration directory was given.
func (c *checker) checkConfigDrift(ctx context.Context, n *targetNode, runningDigest string) {
	if c.Etc == "" || c.Node != n.name { // c.Etc is the configuration directory of the node c.Node
		return
	}

	binary, err := lint.FindServer(c.Server)
	if err != nil {
		c.addError(diag.Unknown, n.name, "config", "--nats-server BINARY", fmt.Errorf("not compared: %w", err))
		return
	}

	diskDigest, err := lint.Digest(ctx, binary, c.Etc)
	problem := ""
	switch {
	case err != nil && ctx.Err() != nil:
		c.addError(diag.Unknown, n.name, "config", bus.Command("unibusctl config check --dir %s", c.Etc), fmt.Errorf("not compared: %w", ctx.Err()))
		return
	case err != nil:
		problem = "the server refuses the configuration on disk: " + wording.OneLine(err.Error())
	case diskDigest == "" || diskDigest != digestPattern.FindString(runningDigest): // digestPattern extracts the hex digest
		problem = "the server runs another configuration than the one on disk"
	}
	c.addPassOrFail(n.name, "config", bus.Command("unibusctl config check --dir %s, then reload the server", c.Etc),
		"the server runs the configuration on disk", problem)
}
