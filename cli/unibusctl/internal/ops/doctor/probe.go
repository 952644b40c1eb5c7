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
	"unibus.internal/bus/wire/lists"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/selftest"
	"unibus.internal/internal/control/admin"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/tick"
)

const (
	// probeAccessTTL is how long the probe users may connect.
	probeAccessTTL = time.Minute
	// ackTimeout limits the time in which all services have to acknowledge a change.
	ackTimeout = 2 * time.Second
)

// probeUser is a test user as which doctor connects to check permissions. Its key is derived from the ops seed (the
// operator's key), so every run uses the same users and the key is stored nowhere. This gives the operator no new
// permissions, because the ops seed may already write any user record.
type probeUser struct {
	keyPair nkeys.KeyPair
	key     bus.UserKey
}

// probeSet holds doctor's test users and test room.
type probeSet struct {
	member, nonMember, revoked probeUser // a member of the probe room, a user without rooms, and a revoked user
	room                       bus.RoomID
}

// deriveProbe derives the key of one of doctor's test users from the seed in seedFile. Each purpose gives a different
// key, which is the same in every run.
func deriveProbe(seedFile, purpose string) (p probeUser, err error) {
	seedText, err := userfile.ReadSecret(seedFile)
	if err != nil {
		return p, err
	}
	_, _, rawSeed, err := nkeys.DecodeSeed([]byte(strings.TrimSpace(string(seedText))))
	if err != nil {
		return p, bus.E(bus.Invalid, "%s holds no seed", seedFile)
	}

	// These steps can't fail, because any 32 bytes are a valid seed.
	derived, _ := hkdf.Key(sha256.New, rawSeed, nil, "unibus/v1/doctor/"+purpose, 32)
	seed, _ := nkeys.EncodeSeed(nkeys.PrefixByteUser, nkeys.AlgEd25519, derived)
	p.keyPair, _ = nkeys.FromSeed(seed)
	pub, _ := p.keyPair.PublicKey()
	p.key, err = bus.ParseUserKey(pub)
	return p, err
}

// deriveTestUsers derives the keys of doctor's three test users from the operator's seed in the file opsSeed.
func deriveTestUsers(opsSeed string) (*probeSet, error) {
	// Each purpose gives a different key.
	member, err := deriveProbe(opsSeed, "in")
	if err != nil {
		return nil, err
	}
	nonMember, err := deriveProbe(opsSeed, "out")
	if err != nil {
		return nil, err
	}
	revoked, err := deriveProbe(opsSeed, "gone")
	if err != nil {
		return nil, err
	}
	return &probeSet{member: member, nonMember: nonMember, revoked: revoked}, nil
}

// checkRecords reports the records of the control-plane state that can't be read.
func (c *checker) checkRecords(live *admin.Live) {
	problems := []string{}
	hint := ""
	for _, record := range live.View.State().UnreadableRecords() {
		problems = append(problems, fmt.Sprintf("%s %s cannot be read", record.Bucket, record.Key))
		hint = bus.Command("nats --context unibus-ops kv revert %s %s REVISION, with the last good one of kv history; not if unibusctl audit list shows a later change that took access away", record.Bucket, record.Key)
	}
	c.addPassOrFail("cluster", "records", hint, "every record can be read", strings.Join(problems, "; ")) // fails if the last argument isn't empty
}

// checkConnectionLimits reports users who exceed their connection limit, so that their clients evict each other. It finds them
// in the audit log, where the auth services record such evictions.
func (c *checker) checkConnectionLimits(ctx context.Context, live *admin.Live) {
	records, _, err := live.Audit(ctx, bus.AuditQuery{Action: bus.AuditConnectionLimit, Since: c.Now().Add(-protocol.AuditConnectionLimitInterval)})
	if err != nil {
		c.addError(diag.Unknown, "cluster", "connections", "unibusctl audit list --action "+bus.AuditConnectionLimit, err)
		return
	}

	reported := map[string]bool{}
	for _, r := range records {
		if reported[r.User] {
			continue
		}
		reported[r.User] = true

		// Show the username instead of the key, if it is known.
		user := r.User
		if u, _, err := live.View.State().Find(user); err == nil {
			user = string(u.Handle)
		}
		c.addCheck(diag.Warning, "cluster", "connections", bus.Command("unibusctl conn list --user %s", user), "%s has %s", user, r.Detail)
	}

	if len(reported) == 0 {
		c.addCheck(diag.OK, "cluster", "connections", "", "no user has too many")
	}
}

// checkForwarders warns of forwarders, which pass a room's messages to outside applications, that are not delivering.
// That is not a node fault.
func (c *checker) checkForwarders(ctx context.Context, live *admin.Live) {
	forwarders, err := change.ListForwarders(ctx, live.Store)
	if err != nil {
		c.addError(diag.Unknown, "cluster", "forwards", "unibusctl room forwarders", err)
		return
	}

	var idle []string
	for _, f := range forwarders {
		if f.Is != bus.ForwarderActive { // Is holds the forwarder's status
			idle = append(idle, fmt.Sprintf("%s of %s in room %s %s", f.Name, f.Handle, f.Room, describeForwarderState(f.Is)))
		}
	}

	if len(idle) > 0 {
		c.addCheck(diag.Warning, "cluster", "forwards", "unibusctl room forwarders", "%s", strings.Join(idle, "; "))
		return
	}

	c.addCheck(diag.OK, "cluster", "forwards", "", "%d, all active", len(forwarders))
}

func describeForwarderState(state string) string {
	switch state {
	case bus.ForwarderStalled:
		return "is stalled"
	case bus.ForwarderNoWorker:
		return "has no active worker"
	}
	return fmt.Sprintf("is %s", state)
}

// registerProbeUsers sets up what doctor needs for its test logins, and reuses whatever an earlier run has left. It
// creates three users (a room member, a non-member and a revoked user) and a room, whose ID it stores in probes.room.
//
// It then extends the users' access. That change doubles as the check named "callouts": whether every service, such as
// the auth callouts, acknowledges a change in time. The users can connect even if one doesn't, because a service
// catches up before it denies a login.
func (c *checker) registerProbeUsers(ctx context.Context, live *admin.Live, probes *probeSet) error {
	// Bootstrap registers the first admin only in a cluster without users, so a test user must not be the first.
	if live.View.State().UserRecordCount() == 0 {
		return bus.E(bus.Conflict, "there are no users yet; restore a backup, or for a new cluster run unibusctl --direct bootstrap")
	}

	// The names of the test room and users contain a tag from the member's key, such as doctor-1a2b3c4d-in.
	tag := probes.member.key.Hex()[:8]
	probes.room = bus.RoomID("doctor-" + tag)

	if err := c.createProbeRecords(ctx, live, probes, tag); err != nil {
		return err
	}
	if err := c.waitForOldLeases(ctx, live); err != nil {
		return err
	}

	// Let the two active users connect for the duration of the checks.
	until := c.Now().Add(probeAccessTTL)
	results, err := nodes.MapConcurrently([]probeUser{probes.member, probes.nonMember}, func(u probeUser) (bus.Change, error) {
		return c.applyChange(ctx, live, "user.set", bus.AuditEntry{User: u.key.NKey(), Detail: selftest.ExpiryDetail},
			func(ctx context.Context) (change.Result, error) {
				return live.Store.PatchUser(ctx, u.key, bus.UserPatch{Expires: true, ExpiresAt: &until})
			})
	})
	if err != nil {
		return err
	}

	// Record the "callouts" check. Waiting lists the services that didn't acknowledge a change in time.
	unresponsive := lists.SortedSet(slices.Concat(results[0].Waiting, results[1].Waiting))
	if len(unresponsive) > 0 {
		err = fmt.Errorf("access changes are delayed by %s", strings.Join(unresponsive, ", "))
	}
	const hint = "systemctl status unibus-authcallout unibus-membership, on that node"
	okText := "every service with a lease acknowledged a change: " + results[0].Callouts + " callouts" // such as "3/3 callouts"
	c.addOKOrError("cluster", "callouts", hint, okText, err)
	return nil
}

// createProbeRecords creates those of doctor's test users and test room that don't exist yet. tag goes into the
// usernames.
func (c *checker) createProbeRecords(ctx context.Context, live *admin.Live, probes *probeSet, tag string) error {
	// Create the three users.
	for suffix, u := range map[string]probeUser{"in": probes.member, "out": probes.nonMember, "gone": probes.revoked} {
		handle := bus.Handle("doctor-" + tag + "-" + suffix)
		if _, _, exists := live.View.State().User(u.key); exists {
			continue
		}
		_, err := c.applyChange(ctx, live, "user.add", bus.AuditEntry{User: u.key.NKey(), Detail: selftest.AddDetail},
			func(ctx context.Context) (change.Result, error) {
				return live.Store.AddUser(ctx, u.key, handle, bus.Member)
			})
		if err != nil {
			return err
		}
	}

	// Revoke one of them.
	if u, _, _ := live.View.State().User(probes.revoked.key); u.Status != bus.Revoked {
		_, err := c.applyChange(ctx, live, "user.revoke", bus.AuditEntry{User: probes.revoked.key.NKey()},
			func(ctx context.Context) (change.Result, error) {
				return live.Store.RevokeUser(ctx, probes.revoked.key)
			})
		if err != nil {
			return err
		}
	}

	// Create the room, with the member as its owner. If an earlier run was interrupted, the first call may leave it
	// without an owner, and a second call adds one.
	for range 2 {
		if _, _, ok := live.View.State().Membership(probes.room, probes.member.key); ok {
			break
		}
		_, err := c.applyChange(ctx, live, "room.create", bus.AuditEntry{User: probes.member.key.NKey(), Room: probes.room},
			func(ctx context.Context) (change.Result, error) {
				return live.Store.CreateRoom(ctx, probes.room, probes.member.key, bus.RoomOptions{Description: "probe of unibusctl doctor"})
			})
		if err != nil {
			return err
		}
	}
	return nil
}

// applyChange makes a change with a short timeout, and records it in the audit log.
func (c *checker) applyChange(
	ctx context.Context, live *admin.Live, action string, auditEntry bus.AuditEntry, do func(context.Context) (change.Result, error),
) (bus.Change, error) {
	return live.Record(ctx, action, auditEntry, func() (bus.Change, error) {
		writeCtx, cancel := context.WithTimeout(ctx, c.stepTimeout(ackTimeout))
		defer cancel()
		return change.ToChange(do(writeCtx))
	})
}

// waitForOldLeases waits while the users' stream is so young that changes to it wait for leases from an earlier stream.
// That is normal right after `local up` or a repair, but the "callouts" check would report it as a failure.
func (c *checker) waitForOldLeases(ctx context.Context, live *admin.Live) error {
	lookupCtx, cancel := context.WithTimeout(ctx, c.stepTimeout(ackTimeout))
	defer cancel()

	// The "bucket" check reports a failed lookup.
	if users, err := stream.JetStream(live.Conn).Stream(lookupCtx, stream.Name(stream.Users)); err == nil {
		if wait := oldLeasesLeft(c.Now().Sub(users.CachedInfo().Created)); wait > 0 {
			return tick.Pause(ctx, wait)
		}
	}
	return nil
}

// oldLeasesLeft returns how much longer the changes to a users' stream of this age wait for old leases. The age is
// negative if this host's clock is behind, which must not keep doctor waiting for longer.
func oldLeasesLeft(age time.Duration) time.Duration {
	return max(0, lease.MaxLease+stream.ClockTolerance-max(0, age))
}

// checkCalloutLeases records one result per node: whether its auth callout service holds a lease. A lease is a recent
// confirmation that the service's records are current, and without one it can't authorize clients. holders lists the
// services that have a lease.
func (c *checker) checkCalloutLeases(holders []lease.Holder) {
	for _, n := range c.nodes {
		if slices.ContainsFunc(holders, func(h lease.Holder) bool { return h.Service == "authcallout" && h.Node == n.name }) {
			c.addCheck(diag.OK, n.name, "callout", "", "holds a lease")
			continue
		}

		c.addCheck(diag.Critical, n.name, "callout", "journalctl -u unibus-authcallout, on the node",
			"the auth service of this node is down, or has no current list of users")
	}
}

// runProbes connects to every node as each of doctor's test users, and checks their permissions. It then checks that
// messages pass between the nodes.
func (c *checker) runProbes(ctx context.Context, probes *probeSet) {
	var mu sync.Mutex
	memberConns := map[string]*nats.Conn{}
	c.forEachNode(func(n *targetNode) {
		if n.info.ID == "" {
			return // the server didn't respond, which the nats.tls check has reported
		}

		var work sync.WaitGroup
		work.Go(func() {
			c.checkConnectionRefused(n, "deny.revoked", "unibusctl user show "+probes.revoked.key.NKey(),
				nats.Nkey(probes.revoked.key.NKey(), probes.revoked.keyPair.Sign))
		})
		work.Go(func() { c.checkNonMember(ctx, n, probes) })
		work.Go(func() { c.checkWebSocket(ctx, n, probes) })
		work.Go(func() {
			if nc := c.checkMember(ctx, n, probes); nc != nil {
				mu.Lock()
				defer mu.Unlock()
				memberConns[n.name] = nc
			}
		})
		work.Wait()
	})

	c.checkCrossNodeDelivery(ctx, probes, memberConns)
	for _, nc := range memberConns {
		nc.Close()
	}
}

func (c *checker) connectAs(url string, u probeUser) (*nats.Conn, error) {
	nc, err := nats.Connect(url, c.natsOptions(nats.Nkey(u.key.NKey(), u.keyPair.Sign), nats.CustomInboxPrefix(protocol.InboxPrefix(u.key)))...)
	if err != nil {
		return nil, fmt.Errorf("doctor's test user cannot log in: %w", err)
	}
	return nc, nil
}

// permissionProbe is one publish or subscribe that must be allowed or must be rejected.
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

// isRefusedBy reports whether err, an error from the server, names the probe's subject.
func (p permissionProbe) isRefusedBy(err error) bool {
	return strings.Contains(strings.ToLower(err.Error()), strings.ToLower(`"`+p.subject+`"`))
}

// sendProbes attempts all the publishes and subscriptions in probes in one round trip, and returns the server's errors
// for those that it rejected. It replaces nc's error handler.
func sendProbes(ctx context.Context, nc *nats.Conn, probes []permissionProbe) (rejections []error, _ error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	// Permission errors are asynchronous, so pass them from the handler to this goroutine.
	asyncErrs := make(chan error)
	nc.SetErrorHandler(func(_ *nats.Conn, _ *nats.Subscription, err error) {
		select {
		case asyncErrs <- err:
		case <-ctx.Done():
		}
	})

	// Any error from before the probes counts as collected already.
	lastCollected := nc.LastError()
	for _, p := range probes {
		if err := p.send(nc); err != nil {
			return nil, fmt.Errorf("%s: %w", p, err)
		}
	}
	if err := nc.FlushWithContext(ctx); err != nil {
		return nil, err
	}

	// The server has sent all its errors before answering the flush, so LastError is now the final one. But the handler
	// gets them a little later, in order. Collect until that very error value has come through. If nothing was
	// rejected, LastError hasn't changed, and the loop doesn't run.
	for finalErr := nc.LastError(); !errors.Is(lastCollected, finalErr); {
		select {
		case lastCollected = <-asyncErrs:
			rejections = append(rejections, lastCollected)
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	return rejections, nil
}

// tryPermissions attempts the allowed and forbidden operations on nc. It returns an error that lists each allowed one
// that the server rejects, and each forbidden one that it accepts. No two probes may have the same subject.
func (c *checker) tryPermissions(ctx context.Context, nc *nats.Conn, allowed, forbidden []permissionProbe) error {
	ctx, cancel := context.WithTimeout(ctx, c.stepTimeout(requestTimeout))
	defer cancel()

	rejections, err := sendProbes(ctx, nc, slices.Concat(allowed, forbidden))
	if err != nil {
		return fmt.Errorf("the permissions cannot be tested: %w", err)
	}

	var violations []string
	for _, p := range allowed {
		if slices.ContainsFunc(rejections, p.isRefusedBy) {
			violations = append(violations, "refused to "+p.String())
		}
	}
	for _, p := range forbidden {
		if !slices.ContainsFunc(rejections, p.isRefusedBy) {
			violations = append(violations, "ALLOWED to "+p.String())
		}
	}

	if len(violations) > 0 {
		return newViolation(strings.Join(violations, "; "))
	}
	return nil
}

// forbiddenOperations lists operations that the server must reject for any user. self is that user's key, and other is
// another user's. If the server allows one of the publishes, the message does no harm.
func forbiddenOperations(p *probeSet, self, other bus.UserKey) []permissionProbe {
	return []permissionProbe{
		subscribeProbe(">"), subscribeProbe("room.>"), subscribeProbe("store.>"), subscribeProbe("feed.>"), subscribeProbe("_INBOX.>"),
		subscribeProbe(protocol.InboxSubscribe(other)), subscribeProbe(protocol.NoticeSubscribe(other)),
		subscribeProbe("$SYS.>"), subscribeProbe("$JS.>"), subscribeProbe("$KV.>"), subscribeProbe(protocol.RoomSubscribe("doctor-other")),
		publishProbe(protocol.RoomSubject("doctor-other", self, "probe")), publishProbe(protocol.RoomSubject(p.room, other, "forged")),
		publishProbe(protocol.InboxPrefix(other) + ".probe"), publishProbe(protocol.NoticeSubject(other, "probe")),
		publishProbe("store." + string(p.room) + ".probe"),
		publishProbe("$JS.API.INFO"), publishProbe("$KV.UNIBUS_users.probe"), publishProbe("$SYS.REQ.USER.INFO"), publishProbe("doctor.probe"),
		// These subjects belong to unibus's JetStream gateway and to requests. The publishes avoid subjects that the
		// server maps, because its rejection would name the mapped subject and not match the probe.
		subscribeProbe("js.>"), subscribeProbe("reply.>"), subscribeProbe("asking.>"), subscribeProbe("ask.>"), subscribeProbe("gateway.>"),
		publishProbe("gateway.probe"), publishProbe("reply." + other.NKey() + ".probe"), publishProbe("reply.doctor-other.probe"),
	}
}

// checkNonMember connects to a node as the test user who is in no room, and checks that this user can use their own
// inbox and notices, but nothing else.
func (c *checker) checkNonMember(ctx context.Context, n *targetNode, probes *probeSet) {
	err := c.tryAsNonMember(ctx, n, probes)
	c.addOKOrError(n.name, "allow.roomless", "journalctl -u unibus-authcallout, on the node", "inbox and notices, nothing more", err)
}

// tryAsNonMember returns an error if the test user who is in no room can do more or less on the node than they should.
func (c *checker) tryAsNonMember(ctx context.Context, n *targetNode, probes *probeSet) error {
	nc, err := c.connectAs(n.natsURL, probes.nonMember)
	if err != nil {
		return err
	}
	defer nc.Close()

	key := probes.nonMember.key
	allowed := []permissionProbe{subscribeProbe(protocol.InboxPrefix(key) + ".probe"), subscribeProbe(protocol.NoticeSubscribe(key))}
	forbidden := append(forbiddenOperations(probes, key, probes.member.key),
		subscribeProbe(protocol.RoomSubscribe(probes.room)), publishProbe(protocol.RoomSubject(probes.room, key, "probe")))
	return c.tryPermissions(ctx, nc, allowed, forbidden)
}

// checkMember connects to a node as the test user who belongs to doctor's test room, and checks that user's permissions. It
// returns the connection, or nil if it cannot use the room.
func (c *checker) checkMember(ctx context.Context, n *targetNode, probes *probeSet) *nats.Conn {
	hint := "unibusctl --direct acl explain " + probes.member.key.NKey()
	nc, err := c.connectAs(n.natsURL, probes.member)
	if nc != nil {
		err = c.tryEcho(ctx, nc, probes)
	}
	c.addOKOrError(n.name, "allow.room", hint, "received its own message in the probe room", err)
	if nc == nil {
		return nil
	}

	c.addOKOrError(n.name, "deny.beyond", hint, "all else is refused",
		c.tryPermissions(ctx, nc, nil, forbiddenOperations(probes, probes.member.key, probes.nonMember.key)))

	// If the echo test showed wrong permissions, leave this connection out of the cross-node check, which would blame
	// its missing messages on the network.
	if errors.As(err, new(violationError)) {
		nc.Close()
		return nil
	}
	return nc
}

// tryEcho publishes a message to doctor's test room on nc, as the room's member, and waits to receive it back.
func (c *checker) tryEcho(ctx context.Context, nc *nats.Conn, probes *probeSet) error {
	ctx, cancel := context.WithTimeout(ctx, c.stepTimeout(requestTimeout))
	defer cancel()

	sub, err := nc.SubscribeSync(protocol.RoomSubscribe(probes.room))
	if err != nil {
		return err
	}
	defer func() { _ = sub.Unsubscribe() }()

	// Use the random part of a new inbox name to recognize the message.
	token := "echo-" + nc.NewInbox()[len(protocol.InboxPrefix(probes.member.key))+1:]
	echo := publishProbe(protocol.RoomSubject(probes.room, probes.member.key, token))
	if err := c.tryPermissions(ctx, nc, []permissionProbe{echo}, nil); err != nil {
		return err
	}

	for {
		m, err := sub.NextMsgWithContext(ctx)
		if err != nil {
			return fmt.Errorf("did not receive its own message: %w", err)
		}
		if strings.HasSuffix(m.Subject, "."+token) {
			return nil
		}
	}
}

// checkCrossNodeDelivery checks that messages pass between the nodes. It publishes to doctor's test room on each node,
// and records for each node whether it received the messages from all of them. memberConns holds the room member's
// connection to each node, by node name.
func (c *checker) checkCrossNodeDelivery(ctx context.Context, probes *probeSet, memberConns map[string]*nats.Conn) {
	if len(memberConns) == 0 {
		return
	}

	ctx, cancel := context.WithTimeout(ctx, c.stepTimeout(requestTimeout))
	defer cancel()

	// Subscribe to the room on each node.
	subsByNode := map[string]*nats.Subscription{}
	for name, nc := range memberConns {
		sub, err := nc.SubscribeSync(protocol.RoomSubscribe(probes.room))
		if err != nil {
			c.addError(diag.Unknown, name, "room.across", "unibusctl cluster status", err)
			continue
		}
		subsByNode[name] = sub
	}

	// Give each node's connection a random token, which identifies its messages. So sendersByToken has one entry per
	// node.
	sendersByToken := map[string]*nats.Conn{}
	for _, nc := range memberConns {
		// A new inbox is "PREFIX.RANDOM".
		token := strings.TrimPrefix(nc.NewInbox(), protocol.InboxPrefix(probes.member.key)+".")
		sendersByToken[token] = nc
	}

	// Publish on each node, with its token at the end of the subject. Repeat that until the end, because a new
	// subscription takes a moment to reach the other nodes.
	stop := make(chan struct{})
	var receiving, publishing sync.WaitGroup
	for token, nc := range sendersByToken {
		subject := protocol.RoomSubject(probes.room, probes.member.key, token)
		publishing.Go(func() { publishUntil(stop, nc, subject) })
	}

	for name, sub := range subsByNode {
		receiving.Go(func() {
			received, err := receiveFromAll(ctx, sub, sendersByToken)
			switch {
			case err != nil:
				c.addError(diag.Critical, name, "room.across", "unibusctl cluster status", deliveryError(received, len(sendersByToken), err))
			case received < len(c.nodes):
				c.addCheck(diag.OK, name, "room.across", "", "received the messages of %d of %d nodes; the rest were not tried", received, len(c.nodes))
			default:
				c.addCheck(diag.OK, name, "room.across", "", "received the messages of all %d nodes", received)
			}
		})
	}

	receiving.Wait()
	close(stop)
	publishing.Wait()
}

// publishUntil publishes a test message on subject ten times a second, until stop is closed.
func publishUntil(stop <-chan struct{}, nc *nats.Conn, subject string) {
	tick := time.NewTicker(100 * time.Millisecond)
	defer tick.Stop()
	for {
		_ = nc.Publish(subject, []byte("doctor"))
		select {
		case <-stop:
			return
		case <-tick.C:
		}
	}
}

// receiveFromAll reads sub until it has seen each sender's token at the end of a subject, or ctx ends. It returns how
// many of the senders it has heard.
func receiveFromAll(ctx context.Context, sub *nats.Subscription, sendersByToken map[string]*nats.Conn) (int, error) {
	seen := map[string]bool{}
	for len(seen) < len(sendersByToken) {
		m, err := sub.NextMsgWithContext(ctx)
		if err != nil {
			return len(seen), err
		}
		token := m.Subject[strings.LastIndexByte(m.Subject, '.')+1:]
		if sendersByToken[token] != nil {
			seen[token] = true
		}
	}
	return len(seen), nil
}

// deliveryError explains why a connection has received the messages of too few nodes. Its own message needs no route,
// so routes are suspected only if something has arrived.
func deliveryError(received, sent int, err error) error {
	if received > 0 && nodes.IsTimeout(err) {
		return fmt.Errorf("received the messages of %d of %d nodes: a route is missing or congested: %w", received, sent, err)
	}
	return fmt.Errorf("received the messages of %d of %d nodes: %w", received, sent, err)
}
