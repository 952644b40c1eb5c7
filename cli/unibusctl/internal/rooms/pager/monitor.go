package pager

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/rooms/ntfy"
)

const (
	// The cluster is probed every probeInterval, and every failedProbeInterval while that fails.
	probeInterval, failedProbeInterval = 5 * time.Second, 2 * time.Second
	// refreshInterval is how often the active pager reloads the room's members between pages. A standby reloads them less
	// often, because all pager processes share one key and its rate limit.
	refreshInterval, standbyRefreshInterval = 10 * time.Second, 30 * time.Second
	// loginInterval is how often the ntfy login is checked, and failedLoginInterval how often while something is failing. ntfy
	// locks out a machine that keeps failing to log in more than once a minute.
	loginInterval, failedLoginInterval = 5 * time.Minute, time.Minute
	pingInterval, pingTimeout          = time.Minute, 10 * time.Second
	// expiryWarning is how far in advance users are warned that their access will expire.
	expiryWarning = 24 * time.Hour
	// maxPrintedDelay is where adding up the durations of the escalation steps stops, because --exec-from may be any number.
	maxPrintedDelay = 1000 * time.Hour
)

func (p *pager) cachedRoster() roster {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.memory.Roster
}

// refresh reloads the roster: the members of the alert room and of the rooms named by --first. On error it returns the last
// known roster. It omits a --first room that the pager cannot read, because the other escalation steps must still work.
func (p *pager) refresh(ctx context.Context) (roster, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	start := time.Now()
	last := p.cachedRoster()
	members, err := p.api.Members(ctx, p.opts.Room, true)
	if err != nil {
		return last, err
	}
	r := roster{Pager: p.api.Key(), Room: p.opts.Room, Members: members}
	for _, id := range p.opts.First {
		room := stepRoom{Room: id}
		room.Members, err = p.api.Members(ctx, id, false)
		room.Lost = bus.CodeOf(err) == bus.NotFound || bus.CodeOf(err) == bus.Forbidden
		if i := slices.IndexFunc(last.First, func(s stepRoom) bool { return s.Room == id }); err != nil && !room.Lost && i >= 0 {
			room = last.First[i]
		}
		r.First = append(r.First, room)
	}
	p.mu.Lock()
	if start.After(p.refreshedAt) { // a request that began later may have been quicker
		p.memory.Roster = r
		p.refreshedAt = start
	}
	p.mu.Unlock()
	p.review()
	return r, nil
}

// review updates the pager's status, its logged escalation schedule and its ntfy subscription. It is called after the room's
// members or the set of confirmed phones have changed.
func (p *pager) review() {
	p.reviewMu.Lock()
	defer p.reviewMu.Unlock()
	members := p.cachedRoster()
	now := p.now()
	plan := members.scheduleAt(now)
	unconfirmed := p.unconfirmed(plan.peopleUpTo(len(plan.steps)))
	if lines := describeSchedule(plan, p.opts); !slices.Equal(lines, p.printed) {
		p.printed = lines
		for _, line := range lines {
			p.Infof("%s", line)
		}
	}
	if len(unconfirmed) > 0 && !slices.Equal(unconfirmed, p.printedUnconfirmed) {
		p.Infof("No confirmed phone: %s", joinHandles(unconfirmed, ", "))
	}
	p.printedUnconfirmed = unconfirmed
	if p.channels.routeAt(1).exec {
		unconfirmed = nil
	}
	p.status.set(checkRecipients, checkSchedule(members, plan, unconfirmed))
	if people := members.pageable(now); p.listeners == nil || !slices.Equal(people, p.listeners) {
		p.listeners = append([]bus.Handle{}, people...)
		signal(p.listenersChanged)
	}
}

func (p *pager) unconfirmed(people []bus.Handle) []bus.Handle {
	p.mu.Lock()
	defer p.mu.Unlock()
	return filter(people, func(h bus.Handle) bool { return p.opts.Ntfy != nil && !p.memory.Confirmed[p.opts.Ntfy.PhoneID(h)] })
}

// describeSchedule returns the escalation steps, for the log.
func describeSchedule(plan schedule, o Options) []string {
	lines := []string{fmt.Sprintf("escalation of room %s, for severity %s and above:", o.Room, o.MinSeverity)}
	when := func(step int) string {
		if step == 1 {
			return "at once"
		}
		after := time.Duration(0)
		for n := 1; n < step && after < maxPrintedDelay; n++ {
			after += policy{steps: max(1, len(plan.steps)), wait: o.Wait}.duration(n)
		}
		return "after " + bus.BriefDuration(after)
	}
	for i, s := range plan.steps {
		lines = append(lines, fmt.Sprintf("step %d, %s: %s (%s)", i+1, when(i+1), joinHandles(s.people, ", "), s.reason))
	}
	if len(plan.steps) > 0 {
		lines = append(lines, fmt.Sprintf("the last step repeats after %s, then more slowly, and at least every %s",
			bus.BriefDuration(o.Wait), bus.BriefDuration(max(o.Wait, maxRepeatInterval))))
	}
	if o.Ntfy != nil && o.Forwarder.Command != "" {
		lines = append(lines, fmt.Sprintf("the command runs from step %d on (%s), and whenever ntfy fails", o.ExecFrom, when(o.ExecFrom)))
	}
	if len(plan.skipped) > 0 {
		lines = append(lines, formatSkipped(plan.skipped))
	}
	return lines
}

// checkSchedule returns an error describing why the first page of an alert might not reach the people on call, or nil if there
// is no such problem.
func checkSchedule(members roster, plan schedule, unconfirmed []bus.Handle) error {
	var problems []string
	for _, room := range members.First {
		if room.Lost {
			problems = append(problems, fmt.Sprintf("the step of room %s is left out of the escalation, because the pager is not a member of that room", room.Room))
		}
	}
	for _, k := range plan.skipped {
		if k.isOnCall {
			problems = append(problems, fmt.Sprintf("%s is on call, and is not paged: %s", k.handle, k.reason))
		}
	}
	switch first := plan.peopleAt(1); {
	case first == nil:
		problems = append(problems, fmt.Sprintf("nobody can be paged: room %s has no active writer other than the pager", members.Room))
	case !slices.ContainsFunc(first, func(h bus.Handle) bool { return !slices.Contains(unconfirmed, h) }):
		problems = append(problems, fmt.Sprintf("the first page may reach no one, because "+
			"nobody of step 1 has a confirmed phone: run room pager --link %s, and press Confirm", first[0]))
	}
	if problems == nil {
		return nil
	}
	return errors.New(strings.Join(problems, "; "))
}

// watchCluster probes the cluster until ctx is done. It keeps the cached room members current, and notifies the people on call
// when the cluster becomes unreachable.
func (p *pager) watchCluster(ctx context.Context) {
	var o outage
	for {
		err := p.probe(ctx)
		if ctx.Err() != nil {
			return
		}
		wait := probeInterval
		if err != nil {
			wait = failedProbeInterval
			p.reportOutage(ctx, &o, err)
		} else {
			p.reportRecovery(ctx, &o)
			p.announce(ctx)
		}
		p.save()
		if !sleep(ctx, wait) {
			return
		}
	}
}

// probe checks that the pager can currently receive alerts from the cluster, and returns the reason if it cannot.
func (p *pager) probe(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 2*requestTimeout)
	defer cancel()
	if err := p.syncClock(ctx); err != nil {
		return err
	}
	interval := refreshInterval
	if !p.status.isActive() {
		interval = standbyRefreshInterval
	}
	if time.Since(p.probedRosterAt) >= interval {
		if _, err := p.refresh(ctx); err != nil {
			return err
		}
		if room, err := p.api.Room(ctx, p.opts.Room); err == nil && room.Status != bus.RoomActive {
			p.status.set(checkRoom, fmt.Errorf("room %s is archived, and gets no more alerts", p.opts.Room))
		} else if err == nil {
			p.status.set(checkRoom, nil)
		}
		p.probedRosterAt = time.Now()
	}
	if !p.isConnected.Load() {
		return bus.E(bus.Unavailable, "there is no connection to a NATS server")
	}
	return nil
}

func (p *pager) syncClock(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	start := p.Now()
	_, now, err := p.api.Forwarder(ctx, p.opts.Room, p.opts.Name)
	if end := p.Now(); err == nil && end.Sub(start) < 2*requestTimeout { // a slower response was read after a freeze
		p.clockOffset.Store(int64(now.Sub(end.Round(0))))
	}
	return err
}

// note is a notice that a user is not being paged, or soon will not be, for example because their access expires. It contains
// no alert text.
type note struct {
	key  string // a note is sent once while its key applies
	text string
	to   []bus.Handle
}

// notesAt returns a notice for each user who, at the given time, cannot be paged or is about to lose access.
func (r roster) notesAt(now time.Time) (all []note) {
	plan := r.scheduleAt(now)
	for _, k := range plan.skipped {
		n := note{key: string(k.handle) + " " + k.reason, text: fmt.Sprintf("%s is not paged for room %s: %s", k.handle, r.Room, k.reason)}
		if k.isOnCall {
			n.to = slices.Clone(plan.peopleAt(1))
		}
		if k.reason == accessExpired {
			n.to = append(n.to, k.handle)
		}
		all = append(all, n)
	}
	paged := plan.peopleUpTo(len(plan.steps))
	for _, m := range r.writers(now) {
		if slices.Contains(paged, m.Handle) && isAboutToExpire(m, now) {
			all = append(all, note{
				key: string(m.Handle) + " expires", to: []bus.Handle{m.Handle},
				text: fmt.Sprintf("The access of %s expires on %s, and with it the pages of room %s. Sign in again with unibusctl join, "+
					"or ask an admin.", m.Handle, m.UserExpiresAt.UTC().Format("Mon 2 Jan 15:04 UTC"), r.Room),
			})
		}
	}
	return all
}

// isAboutToExpire reports whether the access of writer m ends within expiryWarning, and before m stops being a writer anyway.
func isAboutToExpire(m bus.MemberInfo, now time.Time) bool {
	end := m.UserExpiresAt
	if end == nil || end.Sub(now) > expiryWarning {
		return false
	}
	return m.ExpiresAt == nil || m.Afterwards.MayPublish() || end.Before(*m.ExpiresAt)
}

// announce sends each notice about users who cannot be paged, unless it was sent before. It publishes the notice in the room
// and sends a silent notification to the people concerned.
func (p *pager) announce(ctx context.Context) {
	if !p.status.isActive() {
		return
	}
	all := p.cachedRoster().notesAt(p.now())
	p.mu.Lock()
	fresh := filter(all, func(n note) bool { return !p.memory.Announced[n.key] })
	clear(p.memory.Announced)
	for _, n := range all {
		p.memory.Announced[n.key] = true
	}
	p.mu.Unlock()
	lines := map[bus.Handle][]string{}
	for _, n := range fresh {
		p.Infof("%s", n.text)
		select {
		case p.notes <- n.text:
		default:
		}
		for _, h := range n.to {
			lines[h] = append(lines[h], n.text)
		}
	}
	var deliveries []delivery
	for h, text := range lines {
		deliveries = append(deliveries, delivery{via: p.channels.routeAt(1), Notification: ntfy.Notification{
			To: h, ID: newNotificationID(p.opts.Room, kindNote, p.now()), Title: string(p.opts.Room) + ": who is paged",
			Text: strings.Join(text, "\n"),
		}})
	}
	p.channels.sendAll(ctx, deliveries)
}

// watchLogin checks that ntfy would accept pages and button presses, until ctx ends.
func (p *pager) watchLogin(ctx context.Context) {
	for checkedAt := (time.Time{}); sleep(ctx, time.Second/4); {
		interval := loginInterval
		if p.status.get(checkLogin) != nil || p.status.get(checkSending) != nil {
			interval = failedLoginInterval
		}
		if time.Since(checkedAt) < interval {
			continue
		}
		people := p.cachedRoster().pageable(p.now())
		if len(people) == 0 {
			continue
		}
		err := p.opts.Ntfy.Check(ctx, people[0])
		checkedAt = time.Now()
		if ctx.Err() != nil {
			return
		}
		p.status.set(checkLogin, err)
		if err == nil && !ntfy.IsLimitReached(p.status.get(checkSending)) { // only a message shows that the quota is back
			p.status.set(checkSending, nil)
		}
		p.hasChecked.Store(true)
	}
}

// pingMonitor periodically requests the URL of an external heartbeat monitor while this process is the active pager and has no
// problems. A standby does not ping, because its pings would hide the active pager's problems.
func (p *pager) pingMonitor(ctx context.Context) {
	var pingedAt time.Time
	var failure string
	for sleep(ctx, time.Second) {
		isChecked := p.opts.Ntfy == nil || (p.hasChecked.Load() && p.hasListened.Load())
		if time.Since(pingedAt) < pingInterval || !isChecked || !p.status.isWorking() {
			continue
		}
		pingedAt = time.Now()
		if err := ping(ctx, p.opts.Ping); err == nil {
			failure = ""
		} else if err.Error() != failure && ctx.Err() == nil {
			failure = err.Error()
			p.WarnAlways("the external monitor set with --ping %v", err)
		}
	}
}

// ping requests a URL. Its errors leave out the URL, whose path is usually a secret.
func ping(ctx context.Context, u *url.URL) error {
	ctx, cancel := context.WithTimeout(ctx, pingTimeout)
	defer cancel()
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, u.String(), nil)
	if err != nil {
		return errors.New("has no valid address")
	}
	resp, err := http.DefaultClient.Do(r)
	if e := new(url.Error); errors.As(err, &e) {
		return fmt.Errorf("does not answer: %w", e.Err)
	} else if err != nil {
		return fmt.Errorf("does not answer: %w", err)
	}
	defer resp.Body.Close() //nolint:errcheck // it is not read
	if resp.StatusCode < http.StatusOK || resp.StatusCode >= http.StatusMultipleChoices {
		return fmt.Errorf("returned HTTP status %s", resp.Status)
	}
	return nil
}

// ParsePingURL parses the URL of an outside monitor.
func ParsePingURL(s string) (*url.URL, error) {
	u, err := url.Parse(s)
	if err != nil || !slices.Contains([]string{"http", "https"}, u.Scheme) || u.Host == "" {
		return nil, bus.E(bus.Invalid, "invalid monitor address: it must look like https://monitor.example.org/ping/ID")
	}
	return u, nil
}
