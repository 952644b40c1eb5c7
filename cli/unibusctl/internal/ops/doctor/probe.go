package doctor

import (
	"context"
	"crypto/hkdf"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"

	"unibus.internal/bus"
	"unibus.internal/bus/admin"
	"unibus.internal/bus/change"
	"unibus.internal/bus/lease"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/selftest"
	"unibus.internal/cli/unibusctl/internal/term"
)

const (
	// probeAccessTTL is the time for which the probe users may connect.
	probeAccessTTL = time.Minute
	// ackTimeout limits the time in which all services have to acknowledge a
	// change.
	ackTimeout = 2 * time.Second
)

// probeUser is a test user as which doctor connects to check permissions. Its key is derived from the ops seed (the operator's
// key), so every run uses the same users and the key is stored nowhere. This gives the operator no new rights, because the ops
// seed may already write any user record.
type probeUser struct {
	keyPair nkeys.KeyPair
	key     bus.UserKey
}

type probeSet struct {
	member, nonMember, revoked probeUser // a member of the probe room, a user without rooms, and a revoked user
	room                       bus.RoomID
}

func deriveProbe(seedFile, purpose string) (p probeUser, err error) {
	line, err := bus.ReadSecret(seedFile)
	if err != nil {
		return p, err
	}
	_, raw, err := nkeys.DecodeSeed([]byte(strings.TrimSpace(string(line))))
	if err != nil {
		return p, bus.E(bus.Invalid, "%s holds no seed", seedFile)
	}
	derived, _ := hkdf.Key(sha256.New, raw, nil, "unibus/v1/doctor/"+purpose, 32) // every 32 bytes are a seed
	seed, _ := nkeys.EncodeSeed(nkeys.PrefixByteUser, derived)
	p.keyPair, _ = nkeys.FromSeed(seed)
	pub, _ := p.keyPair.PublicKey()
	p.key, err = bus.ParseUserKey(pub)
	return p, err
}

func deriveProbes(opsSeed string) (*probeSet, error) {
	p := &probeSet{}
	for _, u := range []struct {
		to      *probeUser
		purpose string
	}{{&p.member, "in"}, {&p.nonMember, "out"}, {&p.revoked, "gone"}} {
		var err error
		if *u.to, err = deriveProbe(opsSeed, u.purpose); err != nil {
			return nil, err
		}
	}
	return p, nil
}

func (c *checker) checkRecords(live *admin.Live) {
	broken := []string{}
	restore := ""
	for _, b := range live.View.State().UnreadableRecords() {
		broken = append(broken, fmt.Sprintf("%s %s cannot be read", b.Bucket, b.Key))
		restore = bus.Command("nats --context unibus-ops kv revert %s %s REVISION, with the last good one of kv history; not if unibusctl audit list shows a later change that took access away", b.Bucket, b.Key)
	}
	c.addPassOrFail("cluster", "records", restore, "every record can be read", strings.Join(broken, "; "))
}

// checkConnectionLimits reports users who exceed their connection limit, so that their clients evict each other. It finds them
// in the audit log, where the auth services record such evictions.
func (c *checker) checkConnectionLimits(ctx context.Context, live *admin.Live) {
	records, _, err := live.Audit(ctx, bus.AuditQuery{Action: bus.AuditConnectionLimit, Since: c.Now().Add(-bus.AuditConnectionLimitInterval)})
	if err != nil {
		c.addError(term.Unknown, "cluster", "connections", "unibusctl audit list --action "+bus.AuditConnectionLimit, err)
		return
	}
	reported := map[string]bool{}
	for _, r := range records {
		if reported[r.User] {
			continue
		}
		reported[r.User] = true
		who := r.User
		if u, _, err := live.View.State().Find(who); err == nil {
			who = string(u.Handle)
		}
		c.addCheck(term.Warning, "cluster", "connections", bus.Command("unibusctl conn list --user %s", who), "%s has %s", who, r.Detail)
	}
	if len(reported) == 0 {
		c.addCheck(term.OK, "cluster", "connections", "", "no user has too many")
	}
}

// checkForwarders warns of forwarders that are not delivering messages. That is not a node fault.
func (c *checker) checkForwarders(ctx context.Context, live *admin.Live) {
	all, err := change.ListForwarders(ctx, live.Store)
	if err != nil {
		c.addError(term.Unknown, "cluster", "forwards", "unibusctl room forwarders", err)
		return
	}
	var idle []term.Text
	for _, f := range all {
		if f.Is != bus.ForwarderActive {
			idle = append(idle, term.Textf("%s of %s in room %s %s", f.Name, f.Handle, f.Room, describeForwarderState(f.Is)))
		}
	}
	if len(idle) > 0 {
		c.addCheck(term.Warning, "cluster", "forwards", "unibusctl room forwarders", "%s", term.JoinTexts(idle, "; "))
		return
	}
	c.addText(term.OK, "cluster", "forwards", "", term.Reworded("%d, all active", "%d, and all work", len(all)))
}

func describeForwarderState(state string) term.Text {
	switch state {
	case bus.ForwarderStalled:
		return term.Reworded("is stalled", "is stuck")
	case bus.ForwarderNoWorker:
		return term.Reworded("has no active worker", "is unheld")
	}
	return term.Textf("is %s", state)
}

// registerProbeUsers creates any missing records for doctor's test users and sets their expiry. It does not wait for the
// services to confirm the change. The users can still connect immediately, because a service catches up with all changes
// before it denies a user.
func (c *checker) registerProbeUsers(ctx context.Context, live *admin.Live, p *probeSet) error {
	// otherwise a probe user would be the first user, and bootstrap could not register the first admin
	if live.View.State().UserRecordCount() == 0 {
		return bus.E(bus.Conflict, "there are no users yet; restore a backup, or for a new cluster run unibusctl --direct bootstrap")
	}
	tag := p.member.key.Hex()[:8]
	p.room = bus.RoomID("doctor-" + tag)
	applyChange := func(action string, about bus.AuditEntry, do func(ctx context.Context) (change.Result, error)) (bus.Change, error) {
		return live.Record(ctx, action, about, func() (bus.Change, error) {
			wctx, cancel := context.WithTimeout(ctx, c.stepTimeout(ackTimeout))
			defer cancel()
			return change.ToChange(do(wctx))
		})
	}
	for purpose, u := range map[string]probeUser{"in": p.member, "out": p.nonMember, "gone": p.revoked} {
		handle := bus.Handle("doctor-" + tag + "-" + purpose)
		about := bus.AuditEntry{User: u.key.NKey(), Detail: selftest.AddDetail}
		if _, _, ok := live.View.State().User(u.key); !ok {
			if _, err := applyChange("user.add", about, func(ctx context.Context) (change.Result, error) {
				return live.Store.AddUser(ctx, u.key, handle, bus.Member)
			}); err != nil {
				return err
			}
		}
	}
	if u, _, _ := live.View.State().User(p.revoked.key); u.Status != bus.Revoked {
		_, err := applyChange("user.revoke", bus.AuditEntry{User: p.revoked.key.NKey()},
			func(ctx context.Context) (change.Result, error) { return live.Store.RevokeUser(ctx, p.revoked.key) })
		if err != nil {
			return err
		}
	}
	for range 2 { // CreateRoom may have been interrupted before it added the owner; a second call adds it
		if _, _, ok := live.View.State().Membership(p.room, p.member.key); ok {
			break
		}
		_, err := applyChange("room.create", bus.AuditEntry{User: p.member.key.NKey(), Room: p.room},
			func(ctx context.Context) (change.Result, error) {
				return live.Store.CreateRoom(ctx, p.room, p.member.key, bus.RoomOptions{Description: "probe of unibusctl doctor"})
			})
		if err != nil {
			return err
		}
	}
	until := c.Now().Add(probeAccessTTL)
	changes, err := nodes.MapConcurrently([]probeUser{p.member, p.nonMember}, func(u probeUser) (bus.Change, error) {
		return applyChange("user.set", bus.AuditEntry{User: u.key.NKey(), Detail: selftest.ExpiryDetail},
			func(ctx context.Context) (change.Result, error) {
				return live.Store.PatchUser(ctx, u.key, bus.UserPatch{Expires: true, ExpiresAt: &until})
			})
	})
	if err != nil {
		return err
	}
	silent := slices.Concat(changes[0].Waiting, changes[1].Waiting)
	slices.Sort(silent)
	silent = slices.Compact(silent)
	if len(silent) > 0 {
		err = term.Reworded(
			"access changes are delayed by %s",
			"a change of access waits for %s", strings.Join(silent, ", ")).Err()
	}
	c.addResult("cluster", "callouts", "systemctl status unibus-authcallout unibus-membership, on that node",
		"every service with a lease acknowledged a change: "+changes[0].Callouts+" callouts", err)
	return nil
}

// checkCalloutLeases checks that each node runs an auth callout service that holds a lease, which it needs to authorize
// clients.
func (c *checker) checkCalloutLeases(holders []lease.Holder) {
	for _, n := range c.nodes {
		if slices.ContainsFunc(holders, func(h lease.Holder) bool { return h.Service == "authcallout" && h.Node == n.name }) {
			c.addCheck(term.OK, n.name, "callout", "", "holds a lease")
			continue
		}
		c.addText(term.Critical, n.name, "callout", "journalctl -u unibus-authcallout, on the node", term.Reworded(
			"the auth service of this node is down, or has no current list of users",
			"no authcallout holds a lease on this node"))
	}
}

// runProbes connects to every node as each of the probe users, and tests their rights.
func (c *checker) runProbes(ctx context.Context, p *probeSet) {
	var mu sync.Mutex
	memberConns := map[string]*nats.Conn{}
	c.forEachNode(func(n *targetNode) {
		if n.info.ID == "" {
			return // nats.tls has reported it
		}
		var work sync.WaitGroup
		work.Go(func() {
			c.checkConnectionRefused(n, "deny.revoked", "unibusctl user show "+p.revoked.key.NKey(),
				nats.Nkey(p.revoked.key.NKey(), p.revoked.keyPair.Sign))
		})
		work.Go(func() { c.checkNonMember(ctx, n, p) })
		work.Go(func() { c.checkWebSocket(ctx, n, p) })
		work.Go(func() {
			if nc := c.checkMember(ctx, n, p); nc != nil {
				mu.Lock()
				defer mu.Unlock()
				memberConns[n.name] = nc
			}
		})
		work.Wait()
	})
	c.checkCrossNodeDelivery(ctx, p, memberConns)
	for _, nc := range memberConns {
		nc.Close()
	}
}

func (c *checker) connectAs(url string, u probeUser) (*nats.Conn, error) {
	nc, err := nats.Connect(url, c.natsOptions(nats.Nkey(u.key.NKey(), u.keyPair.Sign), nats.CustomInboxPrefix(bus.InboxPrefix(u.key)))...)
	if err != nil {
		return nil, term.Reworded(
			"doctor's test user cannot log in",
			"the probe user is not admitted").Wrap(err)
	}
	return nc, nil
}

// permissionProbe is one publish or subscribe that must be allowed or must be refused.
type permissionProbe struct {
	publish bool
	subject string
}

func publishProbe(subject string) permissionProbe   { return permissionProbe{true, subject} }
func subscribeProbe(subject string) permissionProbe { return permissionProbe{false, subject} }

func (p permissionProbe) String() string {
	if p.publish {
		return "publish to " + p.subject
	}
	return "subscribe to " + p.subject
}

func (p permissionProbe) send(nc *nats.Conn) error {
	if p.publish {
		return nc.Publish(p.subject, []byte("doctor"))
	}
	_, err := nc.SubscribeSync(p.subject)
	return err
}

// isRefusedBy reports whether an error of the server names the subject.
func (p permissionProbe) isRefusedBy(err error) bool {
	return strings.Contains(strings.ToLower(err.Error()), strings.ToLower(`"`+p.subject+`"`))
}

// sendProbes sends all probes in one round trip, and returns the server's errors. The server sends them before its PONG, so
// the last one is known when the flush returns. nats.go passes them to the handler later, in order.
func sendProbes(ctx context.Context, nc *nats.Conn, probes []permissionProbe) (refusals []error, _ error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	reported := make(chan error)
	nc.SetErrorHandler(func(_ *nats.Conn, _ *nats.Subscription, err error) {
		select {
		case reported <- err:
		case <-ctx.Done():
		}
	})
	newest := nc.LastError()
	for _, p := range probes {
		if err := p.send(nc); err != nil {
			return nil, fmt.Errorf("%s: %w", p, err)
		}
	}
	if err := nc.FlushWithContext(ctx); err != nil {
		return nil, err
	}
	for last := nc.LastError(); !errors.Is(newest, last); {
		select {
		case newest = <-reported:
			refusals = append(refusals, newest)
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	return refusals, nil
}

// tryPermissions returns an error that lists each of allowed that the server refuses, and each of forbidden that it allows.
// No two probes may have the same subject.
func (c *checker) tryPermissions(ctx context.Context, nc *nats.Conn, allowed, forbidden []permissionProbe) error {
	ctx, cancel := context.WithTimeout(ctx, c.stepTimeout(requestTimeout))
	defer cancel()
	refusals, err := sendProbes(ctx, nc, slices.Concat(allowed, forbidden))
	if err != nil {
		return term.Reworded(
			"the permissions cannot be tested",
			"the permissions cannot be tried").Wrap(err)
	}
	var wrong []string
	for _, p := range allowed {
		if slices.ContainsFunc(refusals, p.isRefusedBy) {
			wrong = append(wrong, "refused to "+p.String())
		}
	}
	for _, p := range forbidden {
		if !slices.ContainsFunc(refusals, p.isRefusedBy) {
			wrong = append(wrong, "ALLOWED to "+p.String())
		}
	}
	if len(wrong) > 0 {
		return newViolation(strings.Join(wrong, "; "))
	}
	return nil
}

// forbiddenOperations lists operations that every user must be refused. If the server allows
// one of the publishes, the message does no harm.
func forbiddenOperations(p *probeSet, self, other bus.UserKey) []permissionProbe {
	return []permissionProbe{
		subscribeProbe(">"), subscribeProbe("room.>"), subscribeProbe("store.>"), subscribeProbe("feed.>"), subscribeProbe("_INBOX.>"), subscribeProbe(bus.InboxSubscribe(other)), subscribeProbe(bus.NoticeSubscribe(other)),
		subscribeProbe("$SYS.>"), subscribeProbe("$JS.>"), subscribeProbe("$KV.>"), subscribeProbe(bus.RoomSubscribe("doctor-other")),
		publishProbe(bus.RoomSubject("doctor-other", self, "probe")), publishProbe(bus.RoomSubject(p.room, other, "forged")),
		publishProbe(bus.InboxPrefix(other) + ".probe"), publishProbe(bus.NoticeSubject(other, "probe")), publishProbe("store." + string(p.room) + ".probe"),
		publishProbe("$JS.API.INFO"), publishProbe("$KV.UNIBUS_users.probe"), publishProbe("$SYS.REQ.USER.INFO"), publishProbe("doctor.probe"),
		// A refusal names the subject after its mapping, so these are subjects that the server does not map.
		subscribeProbe("js.>"), subscribeProbe("reply.>"), subscribeProbe("asking.>"), subscribeProbe("ask.>"), subscribeProbe("gateway.>"),
		publishProbe("gateway.probe"), publishProbe("reply." + other.NKey() + ".probe"), publishProbe("reply.doctor-other.probe"),
	}
}

func (c *checker) checkNonMember(ctx context.Context, n *targetNode, p *probeSet) {
	nc, err := c.connectAs(n.natsURL, p.nonMember)
	if err == nil {
		defer nc.Close()
		key := p.nonMember.key
		allowed := []permissionProbe{subscribeProbe(bus.InboxPrefix(key) + ".probe"), subscribeProbe(bus.NoticeSubscribe(key))}
		forbidden := append(forbiddenOperations(p, key, p.member.key),
			subscribeProbe(bus.RoomSubscribe(p.room)), publishProbe(bus.RoomSubject(p.room, key, "probe")))
		err = c.tryPermissions(ctx, nc, allowed, forbidden)
	}
	c.addResult(n.name, "allow.roomless", "journalctl -u unibus-authcallout, on the node", "inbox and notices, nothing more", err)
}

// checkMember connects to a node as the test user who belongs to doctor's test room, and checks that user's permissions. It
// returns the connection, or nil if it cannot use the room.
func (c *checker) checkMember(ctx context.Context, n *targetNode, p *probeSet) *nats.Conn {
	next := "unibusctl --direct acl explain " + p.member.key.NKey()
	nc, err := c.connectAs(n.natsURL, p.member)
	if nc != nil {
		err = c.tryEcho(ctx, nc, p)
	}
	c.addResult(n.name, "allow.room", next, "received its own message in the probe room", err)
	if nc == nil {
		return nil
	}
	c.addResult(n.name, "deny.beyond", next, "all else is refused",
		c.tryPermissions(ctx, nc, nil, forbiddenOperations(p, p.member.key, p.nonMember.key)))
	if errors.As(err, new(violationError)) { // its missing messages would be blamed on the network
		nc.Close()
		return nil
	}
	return nc
}

func (c *checker) tryEcho(ctx context.Context, nc *nats.Conn, p *probeSet) error {
	ctx, cancel := context.WithTimeout(ctx, c.stepTimeout(requestTimeout))
	defer cancel()
	received, err := nc.SubscribeSync(bus.RoomSubscribe(p.room))
	if err != nil {
		return err
	}
	defer func() { _ = received.Unsubscribe() }()
	token := "echo-" + nc.NewInbox()[len(bus.InboxPrefix(p.member.key))+1:]
	echo := publishProbe(bus.RoomSubject(p.room, p.member.key, token))
	if err := c.tryPermissions(ctx, nc, []permissionProbe{echo}, nil); err != nil {
		return err
	}
	for {
		m, err := received.NextMsgWithContext(ctx)
		if err != nil {
			return fmt.Errorf("did not receive its own message: %w", err)
		}
		if strings.HasSuffix(m.Subject, "."+token) {
			return nil
		}
	}
}

// checkCrossNodeDelivery publishes a message on each node, and checks that it arrives at all
// nodes.
func (c *checker) checkCrossNodeDelivery(ctx context.Context, p *probeSet, memberConns map[string]*nats.Conn) {
	if len(memberConns) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, c.stepTimeout(requestTimeout))
	defer cancel()
	received := map[string]*nats.Subscription{}
	for name, nc := range memberConns {
		s, err := nc.SubscribeSync(bus.RoomSubscribe(p.room))
		if err != nil {
			c.addError(term.Unknown, name, "room.across", "unibusctl cluster status", err)
			continue
		}
		received[name] = s
	}
	// A new subscription needs a moment to reach the other nodes. So each token
	// is published repeatedly until all have received it.
	tokens := map[string]*nats.Conn{}
	for _, nc := range memberConns {
		tokens[nc.NewInbox()[len(bus.InboxPrefix(p.member.key))+1:]] = nc
	}
	stop := make(chan struct{})
	var work, publishing sync.WaitGroup
	for token, nc := range tokens {
		publishing.Go(func() {
			tick := time.NewTicker(100 * time.Millisecond)
			defer tick.Stop()
			for {
				_ = nc.Publish(bus.RoomSubject(p.room, p.member.key, token), []byte("doctor"))
				select {
				case <-stop:
					return
				case <-tick.C:
				}
			}
		})
	}
	for name, s := range received {
		work.Go(func() {
			missing := len(tokens)
			seen := map[string]bool{}
			for missing > 0 {
				m, err := s.NextMsgWithContext(ctx)
				if err != nil {
					c.addError(term.Critical, name, "room.across", "unibusctl cluster status", deliveryError(len(seen), len(tokens), err))
					return
				}
				token := m.Subject[strings.LastIndexByte(m.Subject, '.')+1:]
				if tokens[token] != nil && !seen[token] {
					seen[token] = true
					missing--
				}
			}
			if len(tokens) < len(c.nodes) {
				c.addCheck(term.OK, name, "room.across", "", "received the messages of %d of %d nodes; the rest were not tried", len(tokens), len(c.nodes))
				return
			}
			c.addCheck(term.OK, name, "room.across", "", "received the messages of all %d nodes", len(tokens))
		})
	}
	work.Wait()
	close(stop)
	publishing.Wait()
}

// deliveryError explains why a connection has received the messages of too few nodes. Its own message needs no route, so
// routes are suspected only if something has arrived.
func deliveryError(received, sent int, err error) error {
	if received > 0 && nodes.IsTimeout(err) {
		return fmt.Errorf("received the messages of %d of %d nodes: a route is missing or congested: %w", received, sent, err)
	}
	return fmt.Errorf("received the messages of %d of %d nodes: %w", received, sent, err)
}
