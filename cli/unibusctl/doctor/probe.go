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
	// probeAccess is the time for which the probe users may connect.
	probeAccess = time.Minute
	// answerWithin limits the time in which all services have to acknowledge a
	// change.
	answerWithin = 2 * time.Second
)

// probeUser is one of doctor's own users. Its key is derived from the ops seed,
// so every run has the same users and the key is stored nowhere. This gives the
// holder of the ops seed no new rights, because that seed may write any user
// record.
type probeUser struct {
	kp  nkeys.KeyPair
	key bus.UserKey
}

type probes struct {
	in, out, gone probeUser // a member of the probe room, a user without rooms, and a revoked user
	room          bus.RoomID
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
	p.kp, _ = nkeys.FromSeed(seed)
	pub, _ := p.kp.PublicKey()
	p.key, err = bus.ParseUserKey(pub)
	return p, err
}

// prepare creates the probe users if they are missing, and lets them connect for
// a minute. It also returns the holders of leases.
func (v *examination) prepare(ctx context.Context) (*probes, []lease.Holder) {
	p := &probes{}
	for _, u := range []struct {
		to      *probeUser
		purpose string
	}{{&p.in, "in"}, {&p.out, "out"}, {&p.gone, "gone"}} {
		var err error
		if *u.to, err = deriveProbe(v.Reach.OpsSeed, u.purpose); err != nil {
			v.add(term.Unknown, "cluster", "probe", "unibusctl env", "no probe: %v", err)
			return nil, nil
		}
	}
	d, err := v.Live(ctx, v.Reach)
	if err != nil {
		v.add(term.Critical, "cluster", "store", "unibusctl cluster status", "the state cannot be proven current: %v", err)
		return nil, nil
	}
	defer d.Close() // the check "records" reports unreadable records
	v.add(term.OK, "cluster", "store", "", "a barrier was stored by a quorum")
	broken, restore := []string{}, ""
	for _, b := range d.View.State().Broken() {
		broken = append(broken, fmt.Sprintf("%s %s cannot be read", b.Bucket, b.Key))
		restore = bus.Command("nats --context unibus-ops kv revert %s %s REVISION, with the last good one of kv history; not if unibusctl audit list shows a later change that took access away", b.Bucket, b.Key)
	}
	v.test("cluster", "records", restore, "every record can be read", strings.Join(broken, "; "))
	v.crowds(ctx, d)
	v.forwards(ctx, d)
	v.grants(ctx, d)
	v.stateBackups(ctx, d)
	if err := v.admit(ctx, d, p); err != nil {
		v.add(term.Unknown, "cluster", "probe", "unibusctl --direct user list", "the probe users cannot be prepared: %v", err)
		return nil, d.View.Holders()
	}
	return p, d.View.Holders()
}

// crowds reports users whose clients close each other's connections. The auth services
// record them in the audit.
func (v *examination) crowds(ctx context.Context, d *admin.Live) {
	records, _, err := d.Audit(ctx, bus.AuditQuery{Action: bus.AuditCrowded, Since: v.Now().Add(-bus.AuditCrowdedEvery)})
	if err != nil {
		v.add(term.Unknown, "cluster", "connections", "unibusctl audit list --action "+bus.AuditCrowded, "%v", err)
		return
	}
	told := map[string]bool{}
	for _, r := range records {
		if told[r.User] {
			continue
		}
		told[r.User] = true
		who := r.User
		if u, _, err := d.View.State().Find(who); err == nil {
			who = string(u.Handle)
		}
		v.add(term.Warning, "cluster", "connections", bus.Command("unibusctl conn list --user %s", who), "%s has %s", who, r.Detail)
	}
	if len(told) == 0 {
		v.add(term.OK, "cluster", "connections", "", "no user has too many")
	}
}

// forwards reports those that hand on no messages now. It is no fault of a node.
func (v *examination) forwards(ctx context.Context, d *admin.Live) {
	all, err := change.Forwards(ctx, d.Store)
	if err != nil {
		v.add(term.Unknown, "cluster", "forwards", "unibusctl room forwarders", "%v", err)
		return
	}
	var idle []string
	for _, f := range all {
		if f.Is != bus.ForwardWorks {
			idle = append(idle, fmt.Sprintf("%s of %s in room %s is %s", f.Name, f.Handle, f.Room, f.Is))
		}
	}
	if len(idle) > 0 {
		v.add(term.Warning, "cluster", "forwards", "unibusctl room forwarders", "%s", strings.Join(idle, "; "))
		return
	}
	v.add(term.OK, "cluster", "forwards", "", "%d, and all work", len(all))
}

// admit creates the missing records and sets the expiry of the probe users. It
// needs no proof of these changes: a service makes a barrier before it refuses a
// user, so the users can connect at once.
func (v *examination) admit(ctx context.Context, d *admin.Live, p *probes) error {
	if d.View.State().UserRecords() == 0 { // otherwise a probe user would be the first user, and bootstrap could not register the first admin
		return bus.E(bus.Conflict, "there are no users yet; run unibusctl --direct bootstrap first")
	}
	tag := p.in.key.Hex()[:8]
	p.room = bus.RoomID("doctor-" + tag)
	soon := func(action string, about bus.AuditEntry, do func(ctx context.Context) (change.Result, error)) (bus.Change, error) {
		return d.Record(ctx, action, about, func() (bus.Change, error) {
			wctx, cancel := context.WithTimeout(ctx, answerWithin)
			defer cancel()
			return change.Answer(do(wctx))
		})
	}
	for purpose, u := range map[string]probeUser{"in": p.in, "out": p.out, "gone": p.gone} {
		handle, about := bus.Handle("doctor-"+tag+"-"+purpose), bus.AuditEntry{User: u.key.NKey(), Detail: "probe of the doctor"}
		if _, _, ok := d.View.State().User(u.key); !ok {
			if _, err := soon("user.add", about, func(ctx context.Context) (change.Result, error) {
				return d.Store.AddUser(ctx, u.key, handle, bus.Member)
			}); err != nil {
				return err
			}
		}
	}
	if u, _, _ := d.View.State().User(p.gone.key); u.Status != bus.Revoked {
		_, err := soon("user.revoke", bus.AuditEntry{User: p.gone.key.NKey()}, func(ctx context.Context) (change.Result, error) { return d.Store.RevokeUser(ctx, p.gone.key) })
		if err != nil {
			return err
		}
	}
	for range 2 { // CreateRoom may have been interrupted before it added the owner; a second call adds it
		if _, _, ok := d.View.State().Membership(p.room, p.in.key); ok {
			break
		}
		_, err := soon("room.create", bus.AuditEntry{User: p.in.key.NKey(), Room: p.room}, func(ctx context.Context) (change.Result, error) {
			return d.Store.CreateRoom(ctx, p.room, p.in.key, bus.RoomOptions{Description: "probe of unibusctl doctor"})
		})
		if err != nil {
			return err
		}
	}
	until := v.Now().Add(probeAccess)
	changes, err := nodes.AtOnce([]probeUser{p.in, p.out}, func(u probeUser) (bus.Change, error) {
		return soon("user.set", bus.AuditEntry{User: u.key.NKey(), Detail: "expiry, by the doctor"}, func(ctx context.Context) (change.Result, error) {
			return d.Store.PatchUser(ctx, u.key, bus.UserPatch{Expires: true, ExpiresAt: &until})
		})
	})
	if err != nil {
		return err
	}
	silent := slices.Concat(changes[0].Waiting, changes[1].Waiting)
	slices.Sort(silent)
	why := ""
	if silent = slices.Compact(silent); len(silent) > 0 {
		why = "a change of access waits for " + strings.Join(silent, ", ")
	}
	v.test("cluster", "callouts", "systemctl status unibus-authcallout unibus-membership, on that node", "every service with a lease acknowledged a change: "+changes[0].Callouts+" callouts", why)
	return nil
}

// callouts checks that every node has an auth service with a lease.
func (v *examination) callouts(holders []lease.Holder) {
	for _, p := range v.nodes {
		why := ""
		if !slices.ContainsFunc(holders, func(h lease.Holder) bool { return h.Service == "authcallout" && h.Node == p.name }) {
			why = "no authcallout holds a lease on this node"
		}
		v.test(p.name, "callout", "journalctl -u unibus-authcallout, on the node", "holds a lease", why)
	}
}

// runProbes connects to every node as each of the probe users, and tests their rights.
func (v *examination) runProbes(ctx context.Context, p *probes) {
	var mu sync.Mutex
	inside := map[string]*nats.Conn{}
	v.each(func(n *node) {
		if n.info.ID == "" {
			return // nats.tls has reported it
		}
		var work sync.WaitGroup
		work.Go(func() {
			v.refused(n, "deny.revoked", "unibusctl user show "+p.gone.key.NKey(), nats.Nkey(p.gone.key.NKey(), p.gone.kp.Sign))
		})
		work.Go(func() { v.asOutsider(n, p) })
		work.Go(func() {
			if nc := v.asMember(ctx, n, p); nc != nil {
				mu.Lock()
				defer mu.Unlock()
				inside[n.name] = nc
			}
		})
		work.Wait()
	})
	v.across(ctx, p, inside)
	for _, nc := range inside {
		nc.Close()
	}
}

func (v *examination) connectAs(n *node, u probeUser) (*nats.Conn, string) {
	nc, err := nats.Connect(n.natsURL, v.natsOptions(nats.Nkey(u.key.NKey(), u.kp.Sign), nats.CustomInboxPrefix(bus.InboxPrefix(u.key)))...)
	if err != nil {
		return nil, fmt.Sprintf("the probe user is not admitted: %v", err)
	}
	return nc, ""
}

// attempt is one publish or subscribe that must be allowed or must be refused.
type attempt struct {
	publish bool
	subject string
}

func pub(subject string) attempt { return attempt{true, subject} }
func sub(subject string) attempt { return attempt{false, subject} }

func (t attempt) String() string {
	if t.publish {
		return "publish to " + t.subject
	}
	return "subscribe to " + t.subject
}

// try reports whether the server allows the operation. The server sends its -ERR
// before the PONG, so the error is known when the flush returns.
func (t attempt) try(nc *nats.Conn) (allowed bool, err error) {
	if t.publish {
		err = nc.Publish(t.subject, []byte("doctor"))
	} else {
		_, err = nc.SubscribeSync(t.subject)
	}
	if err == nil {
		err = nc.FlushTimeout(questionWithin)
	}
	if err != nil {
		return false, err
	}
	last := nc.LastError()
	return last == nil || !strings.Contains(strings.ToLower(last.Error()), strings.ToLower(`"`+t.subject+`"`)), nil
}

// wrong lists the attempts that were refused although mayPass is true, or allowed
// although it is false.
func wrong(nc *nats.Conn, mayPass bool, all ...attempt) string {
	var out []string
	for _, t := range all {
		allowed, err := t.try(nc)
		switch {
		case err != nil:
			return fmt.Sprintf("%s: %v", t, err)
		case allowed && !mayPass:
			out = append(out, "ALLOWED to "+t.String())
		case !allowed && mayPass:
			out = append(out, "refused to "+t.String())
		}
	}
	return strings.Join(out, "; ")
}

// beyond lists operations that every user must be refused. If the server allows
// one of the publishes, the message does no harm.
func beyond(p *probes, self, other bus.UserKey) []attempt {
	return []attempt{
		sub(">"), sub("room.>"), sub("store.>"), sub("feed.>"), sub("_INBOX.>"), sub(bus.InboxSubscribe(other)), sub(bus.NoticeSubscribe(other)),
		sub("$SYS.>"), sub("$JS.>"), sub("$KV.>"), sub(bus.RoomSubscribe("doctor-other")),
		pub(bus.RoomSubject("doctor-other", self, "probe")), pub(bus.RoomSubject(p.room, other, "forged")),
		pub(bus.InboxPrefix(other) + ".probe"), pub(bus.NoticeSubject(other, "probe")), pub("store." + string(p.room) + ".probe"),
		pub("$JS.API.INFO"), pub("$KV.UNIBUS_users.probe"), pub("$SYS.REQ.USER.INFO"), pub("doctor.probe"),
	}
}

func (v *examination) asOutsider(n *node, p *probes) {
	nc, why := v.connectAs(n, p.out)
	if nc != nil {
		defer nc.Close()
		why = wrong(nc, true, sub(bus.InboxPrefix(p.out.key)+".probe"), sub(bus.NoticeSubscribe(p.out.key)))
		if why == "" {
			why = wrong(nc, false, append(beyond(p, p.out.key, p.in.key), sub(bus.RoomSubscribe(p.room)), pub(bus.RoomSubject(p.room, p.out.key, "probe")))...)
		}
	}
	v.test(n.name, "allow.roomless", "journalctl -u unibus-authcallout, on the node", "inbox and notices, nothing more", why)
}

// asMember tests the member of the probe room. It returns the connection, or nil.
func (v *examination) asMember(ctx context.Context, n *node, p *probes) *nats.Conn {
	next := "unibusctl --direct acl explain " + p.in.key.NKey()
	nc, why := v.connectAs(n, p.in)
	if nc != nil {
		why = v.echo(ctx, nc, p)
	}
	v.test(n.name, "allow.room", next, "received its own message in the probe room", why)
	if nc == nil {
		return nil
	}
	v.test(n.name, "deny.beyond", next, "all else is refused", wrong(nc, false, beyond(p, p.in.key, p.out.key)...))
	return nc
}

func (v *examination) echo(ctx context.Context, nc *nats.Conn, p *probes) string {
	ctx, cancel := context.WithTimeout(ctx, questionWithin)
	defer cancel()
	received, err := nc.SubscribeSync(bus.RoomSubscribe(p.room))
	if err != nil {
		return err.Error()
	}
	defer func() { _ = received.Unsubscribe() }()
	token := "echo-" + nc.NewInbox()[len(bus.InboxPrefix(p.in.key))+1:]
	if why := wrong(nc, true, pub(bus.RoomSubject(p.room, p.in.key, token))); why != "" {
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

// across publishes a message on each node, and checks that it arrives at all
// nodes.
func (v *examination) across(ctx context.Context, p *probes, inside map[string]*nats.Conn) {
	if len(inside) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, questionWithin)
	defer cancel()
	received := map[string]*nats.Subscription{}
	for name, nc := range inside {
		s, err := nc.SubscribeSync(bus.RoomSubscribe(p.room))
		if err == nil {
			err = nc.FlushTimeout(questionWithin)
		}
		if err != nil {
			v.add(term.Unknown, name, "room.across", "unibusctl cluster status", "%v", err)
			continue
		}
		received[name] = s
	}
	// A new subscription needs a moment to reach the other nodes. So each token
	// is published repeatedly until all have received it.
	tokens := map[string]*nats.Conn{}
	for _, nc := range inside {
		tokens[nc.NewInbox()[len(bus.InboxPrefix(p.in.key))+1:]] = nc
	}
	stop := make(chan struct{})
	var work, publishing sync.WaitGroup
	for token, nc := range tokens {
		publishing.Go(func() {
			tick := time.NewTicker(100 * time.Millisecond)
			defer tick.Stop()
			for {
				_ = nc.Publish(bus.RoomSubject(p.room, p.in.key, token), []byte("doctor"))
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
					v.add(term.Critical, name, "room.across", "unibusctl cluster status", "received the messages of %d of %d nodes: a route is missing", len(tokens)-missing, len(tokens))
					return
				}
				token := m.Subject[strings.LastIndexByte(m.Subject, '.')+1:]
				if tokens[token] != nil && !seen[token] {
					seen[token] = true
					missing--
				}
			}
			v.add(term.OK, name, "room.across", "", "received the messages of all %d nodes", len(tokens))
		})
	}
	work.Wait()
	close(stop)
	publishing.Wait()
}
