package doctor

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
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
	"unibus.internal/cli/unibusctl/lint"
	"unibus.internal/cli/unibusctl/nodes"
	"unibus.internal/cli/unibusctl/pki"
	"unibus.internal/cli/unibusctl/term"
)

// checkServer reads the INFO of a server, and checks that the server belongs to this
// cluster.
func (v *checker) checkServer(ctx context.Context, p *targetNode) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	info, err := sys.ReadInfo(ctx, nodes.HostPort(p.natsURL))
	if err != nil {
		v.addCheck(term.Critical, p.name, "nats.tls", "systemctl status unibus-nats, on the node", "does not answer: %v", err)
		return
	}
	p.info = info
	if p.inventoryEntry == nil && info.Name != "" {
		p.name = info.Name
	}
	var why string
	switch {
	case p.inventoryEntry != nil && info.Name != p.name:
		why = fmt.Sprintf("another server answers there: %s", term.Quote(info.Name))
	case !info.AuthRequired:
		why = "lets clients in without authentication"
	case !info.TLSRequired:
		why = "does not require TLS"
	default:
		why = v.handshakeProblem(ctx, nodes.HostPort(p.natsURL))
	}
	v.addPassOrFail(p.name, "nats.tls", bus.Command("unibusctl pki status --connect %s", nodes.HostPort(p.natsURL)),
		"TLS, signed by the CA of --ca", why)
	why = ""
	if !sys.VersionAllowed(info.Version) {
		why = fmt.Sprintf("runs nats-server %s; the oldest allowed is %s", term.Quote(info.Version), sys.OldestVersion)
	}
	v.addPassOrFail(p.name, "nats.version", "install nats-server v"+sys.OldestVersion+" or newer, one node at a time",
		"nats-server "+info.Version, why)
}

// handshakeProblem returns the reason why a client that trusts --ca cannot connect to
// a port, or "".
func (v *checker) handshakeProblem(ctx context.Context, address string) string {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	if err != nil {
		return err.Error()
	}
	defer func() { _ = conn.Close() }()
	trust, err := sys.TLSConfig(v.Reach.CA)
	if err != nil {
		return err.Error()
	}
	trust.ServerName, _, _ = net.SplitHostPort(address)
	session := tls.Client(sys.NewTLSConn(conn), trust)
	if err := session.HandshakeContext(ctx); err != nil {
		return "its certificate is not good for --ca: " + err.Error()
	}
	return ""
}

// checkNode runs those checks of one node that do not require logging in as a test user.
func (v *checker) checkNode(ctx context.Context, p *targetNode) {
	var work sync.WaitGroup
	work.Go(func() { v.checkMembership(ctx, p) })
	if p.apiURL != "" {
		work.Go(func() {
			v.checkCertificate(ctx, p, "cert.api", nodes.Port{Address: nodes.HostPort(p.apiURL), CertRole: string(pki.APILeaf)})
		})
	}
	if p.inventoryEntry != nil {
		route := v.Inventory.RouteAddress(*p.inventoryEntry)
		work.Go(func() {
			v.checkCertificate(ctx, p, "cert.route", nodes.Port{Address: route, CertRole: string(pki.RouteLeaf)})
		})
		work.Go(func() { v.checkRouteTLS(ctx, p, route) })
		work.Go(func() { v.checkLoopback(ctx, p) })
	}
	if p.info.ID != "" {
		work.Go(func() {
			v.checkCertificate(ctx, p, "cert.client", nodes.Port{Address: nodes.HostPort(p.natsURL), CertRole: string(pki.ServerLeaf)})
		})
		work.Go(func() { v.checkRejectsUnauthenticated(p) })
		work.Go(func() { v.checkVarz(ctx, p) })
	}
	work.Wait()
}

// checkRejectsUnauthenticated tries to connect without a key, and with a key that is not
// registered.
func (v *checker) checkRejectsUnauthenticated(p *targetNode) {
	kp, _ := nkeys.CreateUser() // the system always has randomness
	pub, _ := kp.PublicKey()
	v.checkConnectionRefused(p, "deny.anonymous", "unibusctl config check --dir /etc/unibus, on the node")
	v.checkConnectionRefused(p, "deny.unknown", "journalctl -u unibus-authcallout, on the node", nats.Nkey(pub, kp.Sign))
}

// checkConnectionRefused checks that the server refuses a connection. No answer is a failure
// too.
func (v *checker) checkConnectionRefused(p *targetNode, check, next string, with ...nats.Option) {
	started := v.Now()
	nc, err := nats.Connect(p.natsURL, v.natsOptions(with...)...)
	took := v.Now().Sub(started).Round(time.Millisecond)
	why := ""
	switch {
	case err == nil:
		nc.Close()
		why = "ADMITTED"
	case !errors.Is(err, nats.ErrAuthorization):
		why = fmt.Sprintf("was not refused, but got no answer: %v", err)
	}
	v.addPassOrFail(p.name, check, next, fmt.Sprintf("refused in %s", took), why)
}

// checkMembership checks the /healthz endpoint of a node's membership service, and compares the response's Date header with
// the local clock.
func (v *checker) checkMembership(ctx context.Context, p *targetNode) {
	if p.apiURL == "" {
		v.addSkipped("the API of " + p.name + ": give its --api-url")
		return
	}
	began := v.Now()
	health, err := nodes.Reach{API: []string{p.apiURL}, CA: v.Reach.CA}.Health(ctx)
	ended := v.Now()
	if err != nil {
		return // checkServer has reported it
	}
	h := health[0]
	severity := term.Critical
	next := "unibusctl cluster status"
	var why string
	switch {
	case !h.Reached:
		why = "does not answer: " + h.Error
		next = "systemctl status unibus-membership, on the node"
	case p.inventoryEntry != nil && h.Node != p.name:
		why = fmt.Sprintf("another node answers there: %s", term.Quote(h.Node))
	case !h.Ready:
		why = "may not serve: " + h.Error
	case h.Status != "ok": // Critical, so that a rollout does not take another node down now
		why = "serves in spite of a fault: " + h.Error
	case h.UnavailableStreams > 0:
		why = "serves, but " + h.Error
	case h.Error != "":
		severity = term.Warning
		why = "serves, but " + h.Error
	default:
		severity = term.OK
		why = "healthz 200, " + h.Version
	}
	v.addCheck(severity, p.name, "membership", next, "%s", why)
	if !h.Reached {
		return
	}
	at, err := http.ParseTime(h.Date)
	off := clockOffset(at, began, ended)
	fix := "chronyc tracking, on the node"
	switch {
	case err != nil:
		v.addCheck(term.Unknown, p.name, "clock", fix, "the API sends no date")
	case strings.Contains(h.Error, "clock"):
		v.addCheck(term.Critical, p.name, "clock", fix, "the node and the others disagree: %s", h.Error)
	case off.Abs() >= 5*time.Second:
		v.addCheck(term.Critical, p.name, "clock", fix, "off by %s or more from this machine's", off.Round(100*time.Millisecond))
	case off.Abs() >= 2*time.Second:
		v.addCheck(term.Warning, p.name, "clock", fix, "off by %s or more from this machine's", off.Round(100*time.Millisecond))
	default:
		v.addCheck(term.OK, p.name, "clock", "", "at most about 3 s from this machine's")
	}
}

// clockOffset returns the smallest offset from the local clock that explains a remote timestamp, date, produced between the
// local times began and ended. date has a resolution of one second. The result is 0 if the clocks may agree.
func clockOffset(date, began, ended time.Time) time.Duration {
	if ahead := date.Sub(ended); ahead > 0 {
		return ahead
	}
	if behind := date.Add(time.Second).Sub(began); behind < 0 {
		return behind
	}
	return 0
}

// checkCertificate checks the certificate of a port.
func (v *checker) checkCertificate(ctx context.Context, p *targetNode, check string, port nodes.Port) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	shown, err := port.Probe(ctx)
	if err != nil {
		v.addCheck(term.Critical, p.name, check, bus.Command("unibusctl pki status --connect %s", port.Address), "%v", err)
		return
	}
	next := nodes.RenewCommand(p.name)
	row := pki.PortCertStatus(shown, v.Now())
	if row.Severity != term.OK {
		v.addCheck(row.Severity, p.name, check, next, "%s", row.Note)
		return
	}
	if port.CertRole != string(pki.RouteLeaf) {
		if why := v.handshakeProblem(ctx, port.Address); why != "" {
			v.addCheck(term.Critical, p.name, check, next, "%s", why)
			return
		}
	}
	v.addCheck(term.OK, p.name, check, "", "%d days left", row.Days)
}

// checkRouteTLS checks that the server refuses route connections that present no certificate or one from a foreign CA. When
// run on the node itself, it also checks that the server's client-facing certificate is refused.
func (v *checker) checkRouteTLS(ctx context.Context, p *targetNode, address string) {
	tries := map[string][]tls.Certificate{"no certificate": nil}
	if own, err := (pki.Issuer{Now: v.Now(), Rand: rand.Reader}).NewCA(pki.ClusterCA); err == nil {
		tries["a certificate of another authority"] = []tls.Certificate{{Certificate: [][]byte{own.Cert.Raw}, PrivateKey: own.Key}}
	}
	if v.Etc != "" && v.Node == p.name {
		leaf := pki.LeafDir(filepath.Join(v.Etc, "tls"))
		if pair, err := tls.LoadX509KeyPair(leaf.Cert(pki.ServerLeaf), leaf.Key(pki.ServerLeaf)); err == nil {
			tries["a certificate of the client CA"] = []tls.Certificate{pair}
		}
	}
	why := ""
	for with, certs := range tries {
		if problem := tryRoute(ctx, address, certs); problem != "" {
			why = fmt.Sprintf("with %s: %s", with, problem)
		}
	}
	v.addPassOrFail(p.name, "route.tls", "unibusctl config check --dir /etc/unibus, on the node: cluster { tls { verify: true } }",
		fmt.Sprintf("TLS only, and %d strangers refused", len(tries)), why)
}

// tryRoute tries to open a route. It returns "" if the server closes the
// connection, else what is wrong. With TLS 1.3 the client's handshake ends before
// the server has checked the client's certificate, so only the first read shows
// whether the server accepted it.
func tryRoute(ctx context.Context, address string, certs []tls.Certificate) string {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	if err != nil {
		return "does not answer: " + err.Error()
	}
	defer func() { _ = conn.Close() }()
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
			return "uses plaintext, not TLS"
		}
		return timeoutProblem(err)
	}
	if _, err := session.Read(make([]byte, 1)); err != nil {
		return timeoutProblem(err)
	}
	return "ADMITTED: the server continued the connection"
}

// timeoutProblem returns a problem description if err is a timeout, and "" otherwise. A timeout is a failure because a server
// that refuses a connection closes it at once.
func timeoutProblem(err error) string {
	if e := net.Error(nil); errors.As(err, &e) && e.Timeout() {
		return "was not refused in time"
	}
	return ""
}

// checkLoopback checks that a node's loopback-only ports are not reachable on its other addresses.
func (v *checker) checkLoopback(ctx context.Context, p *targetNode) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	own := ownAddresses()
	var addresses []string
	local := false
	for _, address := range p.inventoryEntry.Addresses() {
		ip := net.ParseIP(address)
		local = local || (ip != nil && (ip.IsLoopback() || slices.Contains(own, ip.String())))
		if ip == nil || !ip.IsLoopback() {
			addresses = append(addresses, address)
		}
	}
	if local {
		addresses = append(addresses, own...)
	}
	if len(addresses) == 0 {
		v.addSkipped("monitors from outside: this machine has no address but loopback")
		return
	}
	listeners := map[string]int{
		"monitor":                     p.inventoryEntry.Ports.Monitor,
		"membership's admin listener": p.inventoryEntry.Ports.MembershipAdmin, "authcallout's admin listener": p.inventoryEntry.Ports.AuthcalloutAdmin,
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
	slices.Sort(open)
	v.addPassOrFail(p.name, "monitor.loopback",
		"on the node, bind the listener to 127.0.0.1: http in nats/node.conf, or UNIBUS_ADMIN_LISTEN in membership.env or authcallout.env",
		"not to be reached from outside", strings.Join(open, "; "))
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
func (v *checker) checkVarz(ctx context.Context, p *targetNode) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	z, asked, err := fetchVarz(ctx, v.Reach, p.natsURL, p.inventoryEntry)
	if !asked {
		v.addSkipped("the state of the server of " + p.name + ": give --sys-seed")
		return
	}
	if err != nil {
		v.addCheck(term.Unknown, p.name, "listeners", "nats --context unibus-sys server report",
			"the server does not report its state: %v", err)
		return
	}
	why := []string{}
	for name, port := range map[string]int{
		"gateway": z.Gateway.Port, "leafnode": z.Leaf.Port, "mqtt": z.MQTT.Port,
		"websocket": z.Websocket.Port, "https monitor": z.HTTPSPort,
	} {
		if port != 0 {
			why = append(why, fmt.Sprintf("%s listener on port %d", name, port))
		}
	}
	if len(z.Leaf.Remotes) > 0 {
		why = append(why, "leafnode remotes")
	}
	if !nodes.IsLoopback(z.HTTPHost) {
		why = append(why, fmt.Sprintf("the monitor is bound to %s, not to loopback", term.Quote(z.HTTPHost)))
	}
	slices.Sort(why)
	v.addPassOrFail(p.name, "listeners", "unibusctl config check --dir /etc/unibus, on the node",
		"no leafnode, websocket, mqtt or gateway; the monitor on loopback", strings.Join(why, "; "))
	fault := ""
	if c := z.JetStream.Config; c == nil || !c.SyncAlways || !c.Strict {
		fault = "jetstream is off, or runs without sync_interval: always or strict: true"
	}
	v.addPassOrFail(p.name, "durability", "unibusctl config check --dir /etc/unibus, on the node",
		"every write is synced before it is acknowledged", fault)
	v.checkConfigDrift(ctx, p, z.ConfigDigest)
}

// fetchVarz reads a server's VARZ. It uses the system account if reach has its seed, and otherwise the HTTP monitoring port,
// which is reachable only on the node itself. asked is false if neither is possible.
func fetchVarz(ctx context.Context, reach nodes.Reach, natsURL string, known *nodes.Node) (z sys.Varz, asked bool, err error) {
	if reach.SysSeed != "" {
		z, err = reach.Varz(ctx, natsURL)
		return z, true, err
	}
	if known == nil || !slices.ContainsFunc(known.Addresses(), func(s string) bool {
		return nodes.IsLoopback(s) ||
			slices.Contains(ownAddresses(), s)
	}) {
		return z, false, nil
	}
	monitor, err := sys.NewMonitor(fmt.Sprintf("http://127.0.0.1:%d", known.Ports.Monitor))
	if err == nil {
		z, err = monitor.Varz(ctx)
	}
	return z, true, err
}

var digestPattern = regexp.MustCompile(`[0-9a-f]{64}`)

// checkConfigDrift checks that the server's running configuration, whose digest is runs, matches the one on disk.
func (v *checker) checkConfigDrift(ctx context.Context, p *targetNode, runs string) {
	if v.Etc == "" || v.Node != p.name {
		return
	}
	binary, err := lint.FindServer(v.Server)
	if err != nil {
		v.addCheck(term.Unknown, p.name, "config", "--nats-server BINARY", "not compared: %v", err)
		return
	}
	disk, err := lint.Digest(ctx, binary, v.Etc)
	why := ""
	switch {
	case err != nil:
		why = "the server refuses the configuration on disk: " + term.OneLine(err.Error())
	case disk == "" || disk != digestPattern.FindString(runs):
		why = "the server runs another configuration than the one on disk"
	}
	v.addPassOrFail(p.name, "config", bus.Command("unibusctl config check --dir %s, then reload the server", v.Etc),
		"the server runs the configuration on disk", why)
}
