package doctor

import (
	"context"
	"crypto/hkdf"
	"crypto/sha256"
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
	"unibus.internal/cli/unibusctl/nodes"
	"unibus.internal/cli/unibusctl/term"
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

// prepareProbes creates doctor's test users if they are missing, and lets them connect for a minute. It also returns the
// service instances that currently hold a lease on the control-plane state.
func (c *checker) prepareProbes(ctx context.Context) (*probeSet, []lease.Holder) {
	p := &probeSet{}
	for _, u := range []struct {
		to      *probeUser
		purpose string
	}{{&p.member, "in"}, {&p.nonMember, "out"}, {&p.revoked, "gone"}} {
		var err error
		if *u.to, err = deriveProbe(c.Reach.OpsSeed, u.purpose); err != nil {
			c.addCheck(term.Unknown, "cluster", "probe", "unibusctl env", "no probe: %v", err)
			return nil, nil
		}
	}
	live, err := c.Live(ctx, c.Reach)
	if err != nil {
		c.addCheck(term.Critical, "cluster", "store", "unibusctl cluster status", "the state cannot be proven current: %v", err)
		return nil, nil
	}
	defer live.Close() // the check "records" reports unreadable records
	c.addCheck(term.OK, "cluster", "store", "", "a barrier was stored by a quorum")
	broken := []string{}
	restore := ""
	for _, b := range live.View.State().UnreadableRecords() {
		broken = append(broken, fmt.Sprintf("%s %s cannot be read", b.Bucket, b.Key))
		restore = bus.Command("nats --context unibus-ops kv revert %s %s REVISION, with the last good one of kv history; not if unibusctl audit list shows a later change that took access away", b.Bucket, b.Key)
	}
	c.addPassOrFail("cluster", "records", restore, "every record can be read", strings.Join(broken, "; "))
	c.checkConnectionLimits(ctx, live)
	c.checkForwarders(ctx, live)
	c.checkGrants(ctx, live)
	c.checkStateBackups(ctx, live)
	var gateways sync.WaitGroup
	defer gateways.Wait()
	gateways.Go(func() { c.checkGateways(ctx, live) })
	if err := c.registerProbeUsers(ctx, live, p); err != nil {
		c.addCheck(term.Unknown, "cluster", "probe", "unibusctl --direct user list", "the probe users cannot be prepared: %v", err)
		return nil, live.View.Holders()
	}
	return p, live.View.Holders()
}

// checkConnectionLimits reports users who exceed their connection limit, so that their clients evict each other. It finds them
// in the audit log, where the auth services record such evictions.
func (c *checker) checkConnectionLimits(ctx context.Context, live *admin.Live) {
	records, _, err := live.Audit(ctx, bus.AuditQuery{Action: bus.AuditConnectionLimit, Since: c.Now().Add(-bus.AuditConnectionLimitInterval)})
	if err != nil {
		c.addCheck(term.Unknown, "cluster", "connections", "unibusctl audit list --action "+bus.AuditConnectionLimit, "%v", err)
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
		c.addCheck(term.Unknown, "cluster", "forwards", "unibusctl room forwarders", "%v", err)
		return
	}
	var idle []string
	for _, f := range all {
		if f.Is != bus.ForwarderActive {
			idle = append(idle, fmt.Sprintf("%s of %s in room %s is %s", f.Name, f.Handle, f.Room, f.Is))
		}
	}
	if len(idle) > 0 {
		c.addCheck(term.Warning, "cluster", "forwards", "unibusctl room forwarders", "%s", strings.Join(idle, "; "))
		return
	}
	c.addCheck(term.OK, "cluster", "forwards", "", "%d, and all work", len(all))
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
			wctx, cancel := context.WithTimeout(ctx, ackTimeout)
			defer cancel()
			return change.ToChange(do(wctx))
		})
	}
	for purpose, u := range map[string]probeUser{"in": p.member, "out": p.nonMember, "gone": p.revoked} {
		handle := bus.Handle("doctor-" + tag + "-" + purpose)
		about := bus.AuditEntry{User: u.key.NKey(), Detail: "probe of the doctor"}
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
		return applyChange("user.set", bus.AuditEntry{User: u.key.NKey(), Detail: "expiry, by the doctor"},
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
	why := ""
	if len(silent) > 0 {
		why = "a change of access waits for " + strings.Join(silent, ", ")
	}
	c.addPassOrFail("cluster", "callouts", "systemctl status unibus-authcallout unibus-membership, on that node",
		"every service with a lease acknowledged a change: "+changes[0].Callouts+" callouts", why)
	return nil
}

// checkCalloutLeases checks that each node runs an auth callout service that holds a lease, which it needs to authorize
// clients.
func (c *checker) checkCalloutLeases(holders []lease.Holder) {
	for _, n := range c.nodes {
		why := ""
		if !slices.ContainsFunc(holders, func(h lease.Holder) bool { return h.Service == "authcallout" && h.Node == n.name }) {
			why = "no authcallout holds a lease on this node"
		}
		c.addPassOrFail(n.name, "callout", "journalctl -u unibus-authcallout, on the node", "holds a lease", why)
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
		work.Go(func() { c.checkNonMember(n, p) })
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

func (c *checker) connectAs(n *targetNode, u probeUser) (*nats.Conn, string) {
	nc, err := nats.Connect(n.natsURL, c.natsOptions(nats.Nkey(u.key.NKey(), u.keyPair.Sign), nats.CustomInboxPrefix(bus.InboxPrefix(u.key)))...)
	if err != nil {
		return nil, fmt.Sprintf("the probe user is not admitted: %v", err)
	}
	return nc, ""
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

// isAllowed reports whether the server allows the operation. The server sends its -ERR
// before the PONG, so the error is known when the flush returns.
func (p permissionProbe) isAllowed(nc *nats.Conn) (allowed bool, err error) {
	if p.publish {
		err = nc.Publish(p.subject, []byte("doctor"))
	} else {
		_, err = nc.SubscribeSync(p.subject)
	}
	if err == nil {
		err = nc.FlushTimeout(requestTimeout)
	}
	if err != nil {
		return false, err
	}
	last := nc.LastError()
	return last == nil || !strings.Contains(strings.ToLower(last.Error()), strings.ToLower(`"`+p.subject+`"`)), nil
}

// permissionMismatches lists the operations that were denied although wantAllowed is true, or
// allowed although it is false.
func permissionMismatches(nc *nats.Conn, wantAllowed bool, all ...permissionProbe) string {
	var out []string
	for _, t := range all {
		allowed, err := t.isAllowed(nc)
		switch {
		case err != nil:
			return fmt.Sprintf("%s: %v", t, err)
		case allowed && !wantAllowed:
			out = append(out, "ALLOWED to "+t.String())
		case !allowed && wantAllowed:
			out = append(out, "refused to "+t.String())
		}
	}
	return strings.Join(out, "; ")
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

func (c *checker) checkNonMember(n *targetNode, p *probeSet) {
	nc, why := c.connectAs(n, p.nonMember)
	if nc != nil {
		defer nc.Close()
		why = permissionMismatches(nc, true, subscribeProbe(bus.InboxPrefix(p.nonMember.key)+".probe"), subscribeProbe(bus.NoticeSubscribe(p.nonMember.key)))
		if why == "" {
			why = permissionMismatches(nc, false, append(forbiddenOperations(p, p.nonMember.key, p.member.key),
				subscribeProbe(bus.RoomSubscribe(p.room)), publishProbe(bus.RoomSubject(p.room, p.nonMember.key, "probe")))...)
		}
	}
	c.addPassOrFail(n.name, "allow.roomless", "journalctl -u unibus-authcallout, on the node", "inbox and notices, nothing more", why)
}

// checkMember connects to a node as the test user who belongs to doctor's test room, and checks that user's permissions. It
// returns the connection, or nil if connecting failed.
func (c *checker) checkMember(ctx context.Context, n *targetNode, p *probeSet) *nats.Conn {
	next := "unibusctl --direct acl explain " + p.member.key.NKey()
	nc, why := c.connectAs(n, p.member)
	if nc != nil {
		why = c.echoProblem(ctx, nc, p)
	}
	c.addPassOrFail(n.name, "allow.room", next, "received its own message in the probe room", why)
	if nc == nil {
		return nil
	}
	c.addPassOrFail(n.name, "deny.beyond", next, "all else is refused",
		permissionMismatches(nc, false, forbiddenOperations(p, p.member.key, p.nonMember.key)...))
	return nc
}

func (c *checker) echoProblem(ctx context.Context, nc *nats.Conn, p *probeSet) string {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	received, err := nc.SubscribeSync(bus.RoomSubscribe(p.room))
	if err != nil {
		return err.Error()
	}
	defer func() { _ = received.Unsubscribe() }()
	token := "echo-" + nc.NewInbox()[len(bus.InboxPrefix(p.member.key))+1:]
	if why := permissionMismatches(nc, true, publishProbe(bus.RoomSubject(p.room, p.member.key, token))); why != "" {
		return why
	}
	for {
		m, err := received.NextMsgWithContext(ctx)
		if err != nil {
			return fmt.Sprintf("did not receive its own message: %v", err)
		}
		if strings.HasSuffix(m.Subject, "."+token) {
			return ""
		}
	}
}

// checkCrossNodeDelivery publishes a message on each node, and checks that it arrives at all
// nodes.
func (c *checker) checkCrossNodeDelivery(ctx context.Context, p *probeSet, memberConns map[string]*nats.Conn) {
	if len(memberConns) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	received := map[string]*nats.Subscription{}
	for name, nc := range memberConns {
		s, err := nc.SubscribeSync(bus.RoomSubscribe(p.room))
		if err == nil {
			err = nc.FlushTimeout(requestTimeout)
		}
		if err != nil {
			c.addCheck(term.Unknown, name, "room.across", "unibusctl cluster status", "%v", err)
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
				_ = nc.Flush()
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
					c.addCheck(term.Critical, name, "room.across", "unibusctl cluster status",
						"received the messages of %d of %d nodes: a route is missing", len(tokens)-missing, len(tokens))
					return
				}
				token := m.Subject[strings.LastIndexByte(m.Subject, '.')+1:]
				if tokens[token] != nil && !seen[token] {
					seen[token] = true
					missing--
				}
			}
			c.addCheck(term.OK, name, "room.across", "", "received the messages of all %d nodes", len(tokens))
		})
	}
	work.Wait()
	close(stop)
	publishing.Wait()
}
