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
	"unibus.internal/bus/wire/lists"
	"unibus.internal/cli/unibusctl/internal/rooms/ntfy"
	"unibus.internal/internal/tick"
)

const (
	// The cluster is probed every probeInterval, and every failedProbeInterval while that fails.
	probeInterval, failedProbeInterval = 5 * time.Second, 2 * time.Second
	// refreshInterval is how often the active pager reloads the room's members between pages. A standby reloads them less
	// often, because all pager processes share one key and its rate limit.
	refreshInterval, standbyRefreshInterval = 10 * time.Second, 30 * time.Second
	// loginInterval is how often the ntfy login is checked, and failedLoginInterval how often while something is
	// failing. ntfy locks out a host that keeps failing to log in more than once a minute.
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
	return p.persistent.Roster
}

// refreshRoster reloads the members of the alert room and of the rooms named by --first, whose members are paged first.
// It caches and returns the result. If the alert room can't be read, it returns the last known roster with the error.
func (p *pager) refreshRoster(ctx context.Context) (roster, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	start := time.Now()
	previous := p.cachedRoster()
	members, err := p.api.Members(ctx, p.opts.Room, true /* include former members */)
	if err != nil {
		return previous, err
	}

	// A problem with a --first room isn't an error, because the other escalation steps must still work.
	current := roster{Pager: p.api.Key(), Room: p.opts.Room, Members: members}
	for _, id := range p.opts.First {
		room := stepRoom{Room: id}
		room.Members, err = p.api.Members(ctx, id, false /* include former members */)
		room.Lost = bus.CodeOf(err) == bus.NotFound || bus.CodeOf(err) == bus.Forbidden // the pager is no longer a member

		// After a temporary error, keep the room's previous members.
		if i := slices.IndexFunc(previous.First, func(s stepRoom) bool { return s.Room == id }); err != nil && !room.Lost && i >= 0 {
			room = previous.First[i]
		}
		current.First = append(current.First, room)
	}

	p.mu.Lock()
	if start.After(p.refreshedAt) { // don't overwrite the result of a request that began later
		p.persistent.Roster = current
		p.refreshedAt = start
	}
	p.mu.Unlock()

	p.handleRosterChange()
	return current, nil
}

// handleRosterChange updates everything that depends on the room's members and on which phones are confirmed to receive
// pages: the escalation schedule in the log, the pager's health status, and its subscription to button presses.
func (p *pager) handleRosterChange() {
	p.reviewMu.Lock()
	defer p.reviewMu.Unlock()

	members := p.cachedRoster()
	now := p.now()
	plan := members.scheduleAt(now)
	unconfirmed := p.unconfirmed(plan.peopleUpTo(len(plan.steps)))

	// Log the schedule and the unconfirmed phones only when they change.
	if lines := describeSchedule(plan, p.opts); !slices.Equal(lines, p.printedSchedule) {
		p.printedSchedule = lines
		for _, line := range lines {
			p.Infof("%s", line)
		}
	}
	if len(unconfirmed) > 0 && !slices.Equal(unconfirmed, p.printedUnconfirmed) {
		p.Infof("No confirmed phone: %s", joinHandles(unconfirmed, ", "))
	}
	p.printedUnconfirmed = unconfirmed

	// Unconfirmed phones are no problem if the first page (step 1) also goes through the shell command.
	if p.channels.channelsForStep(1).exec {
		unconfirmed = nil
	}
	p.status.set(checkRecipients, checkSchedule(members, plan, unconfirmed))

	// If the set of users who can be paged has changed, resubscribe to the button presses on their notifications.
	if people := members.pageable(now); p.listeners == nil || !slices.Equal(people, p.listeners) {
		p.listeners = append([]bus.Handle{}, people...)
		wake(p.listenersChanged)
	}
}

// unconfirmed returns the users in people who haven't confirmed that their phone receives pages. It returns none if
// ntfy isn't used.
func (p *pager) unconfirmed(people []bus.Handle) []bus.Handle {
	p.mu.Lock()
	defer p.mu.Unlock()
	return lists.Filter(people, func(h bus.Handle) bool { return p.opts.Ntfy != nil && !p.persistent.Confirmed[p.opts.Ntfy.PhoneID(h)] })
}

// describeSchedule returns lines for the log that say who is paged at each escalation step, and when.
func describeSchedule(plan schedule, o Options) []string {
	lines := []string{fmt.Sprintf("escalation of room %s, for severity %s and above:", o.Room, o.MinSeverity)}

	// describeDelay says how long after the alert a step begins, by adding up the durations of the earlier steps.
	describeDelay := func(step int) string {
		if step == 1 {
			return "at once"
		}
		after := time.Duration(0)
		for n := 1; n < step && after < maxPrintedDelay; n++ {
			after += timingPolicy{steps: max(1, len(plan.steps)), wait: o.Wait}.duration(n)
		}
		return "after " + bus.BriefDuration(after)
	}

	for i, step := range plan.steps {
		lines = append(lines, fmt.Sprintf("step %d, %s: %s (%s)", i+1, describeDelay(i+1), joinHandles(step.people, ", "), step.label))
	}
	if len(plan.steps) > 0 {
		lines = append(lines, fmt.Sprintf("the last step repeats after %s, then more slowly, and at least every %s",
			bus.BriefDuration(o.Wait), bus.BriefDuration(max(o.Wait, maxRepeatInterval))))
	}

	if o.Ntfy != nil && o.Forwarder.Command != "" {
		lines = append(lines, fmt.Sprintf("the command runs from step %d on (%s), and whenever ntfy fails", o.ExecFrom, describeDelay(o.ExecFrom)))
	}
	if len(plan.skipped) > 0 {
		lines = append(lines, formatSkipped(plan.skipped))
	}
	return lines
}

// checkSchedule returns an error describing why the first page of an alert might not reach the people on call, or nil
// if there is no such problem. unconfirmed lists the users whose phones aren't known to receive pages.
func checkSchedule(members roster, plan schedule, unconfirmed []bus.Handle) error {
	var problems []string
	for _, room := range members.First {
		if room.Lost {
			problems = append(problems, fmt.Sprintf("the step of room %s is left out of the escalation, because the pager is not a member of that room", room.Room))
		}
	}

	for _, skipped := range plan.skipped {
		if skipped.isOnCall {
			problems = append(problems, fmt.Sprintf("%s is on call, and is not paged: %s", skipped.handle, skipped.reason))
		}
	}

	switch first := plan.peopleAt(1); {
	case first == nil:
		problems = append(problems, fmt.Sprintf("nobody can be paged: room %s has no active writer other than the pager", members.Room))
	case !slices.ContainsFunc(first, func(h bus.Handle) bool { return !slices.Contains(unconfirmed, h) }): // everyone in the first step is unconfirmed
		problems = append(problems, fmt.Sprintf("the first page may reach no one, because "+
			"nobody of step 1 has a confirmed phone: run room pager --link %s, and press Confirm", first[0]))
	}

	if problems == nil {
		return nil
	}
	return errors.New(strings.Join(problems, "; "))
}

// watchCluster probes the cluster until ctx is canceled. It keeps the cached room members current, and notifies the
// people on call when the cluster becomes unreachable.
func (p *pager) watchCluster(ctx context.Context) {
	var currentOutage outage
	for {
		err := p.probe(ctx)
		if ctx.Err() != nil {
			return
		}

		wait := probeInterval
		if err != nil {
			wait = failedProbeInterval
			p.reportOutage(ctx, &currentOutage, err)
		} else {
			p.reportRecovery(ctx, &currentOutage)
			p.announceRosterNotes(ctx)
		}
		p.saveState()

		if tick.Pause(ctx, wait) != nil {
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

	// Now and then, reload the members and check that the room is still active.
	interval := refreshInterval
	if !p.status.isActive() {
		interval = standbyRefreshInterval
	}
	if time.Since(p.probedRosterAt) >= interval {
		if _, err := p.refreshRoster(ctx); err != nil {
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

// syncClock measures how far the cluster's clock is ahead of the local one, and stores that in p.clockOffset. It
// returns an error if the cluster doesn't respond.
func (p *pager) syncClock(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	start := p.Now()

	// Fetch the pager's own forwarder record, just for the server time that comes with the response.
	_, serverTime, err := p.api.Forwarder(ctx, p.opts.Room, p.opts.Name)

	// A request ends within requestTimeout. If it seems to have taken twice that, this process was frozen meanwhile,
	// and serverTime is stale.
	if end := p.Now(); err == nil && end.Sub(start) < 2*requestTimeout {
		p.clockOffset.Store(int64(serverTime.Sub(end.Round(0)))) // Round(0) drops the monotonic reading, leaving the wall clock
	}
	return err
}

// rosterNote is a notice that a user is not being paged, or soon will not be, for example because their access expires.
// It contains no alert text.
type rosterNote struct {
	key  string // identifies the situation, which is announced only once while it lasts
	text string
	to   []bus.Handle
}

// notesAt returns a notice for each user who, at the given time, cannot be paged or is about to lose access.
func (r roster) notesAt(now time.Time) (notes []rosterNote) {
	plan := r.scheduleAt(now)

	// If a skipped user is on call, tell the first escalation step. If their access has expired, tell the user too.
	for _, skipped := range plan.skipped {
		note := rosterNote{key: string(skipped.handle) + " " + skipped.reason, text: fmt.Sprintf("%s is not paged for room %s: %s", skipped.handle, r.Room, skipped.reason)}
		if skipped.isOnCall {
			note.to = slices.Clone(plan.peopleAt(1))
		}
		if skipped.reason == accessExpired {
			note.to = append(note.to, skipped.handle)
		}
		notes = append(notes, note)
	}

	// Warn the users who are paged now but whose access is about to expire.
	paged := plan.peopleUpTo(len(plan.steps))
	for _, member := range r.writers(now) {
		if slices.Contains(paged, member.Handle) && isAboutToExpire(member, now) {
			notes = append(notes, rosterNote{
				key: string(member.Handle) + " expires", to: []bus.Handle{member.Handle},
				text: fmt.Sprintf("The access of %s expires on %s, and with it the pages of room %s. Sign in again with unibusctl join, "+
					"or ask an admin.", member.Handle, member.UserExpiresAt.UTC().Format("Mon 2 Jan 15:04 UTC"), r.Room),
			})
		}
	}
	return notes
}

// isAboutToExpire reports whether the user account of room member m expires within expiryWarning, at a time when m
// would otherwise still be a writer in the room.
func isAboutToExpire(m bus.MemberInfo, now time.Time) bool {
	userExpiry := m.UserExpiresAt
	if userExpiry == nil || userExpiry.Sub(now) > expiryWarning {
		return false
	}

	// m.ExpiresAt is when the membership ends, and m.Afterwards is the role that remains after that.
	return m.ExpiresAt == nil || m.Afterwards.MayPublish() || userExpiry.Before(*m.ExpiresAt)
}

// announceRosterNotes sends each notice about users who cannot be paged, unless it was sent before. It publishes the
// notice in the room and sends a silent notification to the people concerned. A standby pager does nothing.
func (p *pager) announceRosterNotes(ctx context.Context) {
	if !p.status.isActive() {
		return
	}

	// Remember only the notes that still apply, so that a problem is announced again if it returns.
	notes := p.cachedRoster().notesAt(p.now())
	p.mu.Lock()
	newNotes := lists.Filter(notes, func(n rosterNote) bool { return !p.persistent.Announced[n.key] })
	clear(p.persistent.Announced)
	for _, n := range notes {
		p.persistent.Announced[n.key] = true
	}
	p.mu.Unlock()

	linesByUser := map[bus.Handle][]string{}
	for _, n := range newNotes {
		p.Infof("%s", n.text)
		select {
		case p.notes <- n.text:
		default: // the queue is full, so the note isn't published
		}
		for _, user := range n.to {
			linesByUser[user] = append(linesByUser[user], n.text)
		}
	}

	var deliveries []delivery
	for user, lines := range linesByUser {
		deliveries = append(deliveries, delivery{
			via: p.channels.channelsForStep(1),
			To:  user, ID: newNotificationID(p.opts.Room, kindNote, p.now()), Title: string(p.opts.Room) + ": who is paged",
			Text: strings.Join(lines, "\n"),
		})
	}
	p.channels.sendAll(ctx, deliveries)
}

// watchLogin periodically checks that ntfy would accept pages and button presses, and records the result in the pager's
// status, until ctx is canceled.
func (p *pager) watchLogin(ctx context.Context) {
	for checkedAt := (time.Time{}); tick.Pause(ctx, time.Second/4) == nil; {
		interval := loginInterval
		if p.status.get(checkLogin) != nil || p.status.get(checkSending) != nil {
			interval = failedLoginInterval
		}
		if time.Since(checkedAt) < interval {
			continue
		}

		// The check needs the ntfy topics of a user, and any user will do.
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

		// A successful check also clears an earlier sending failure, except a rate limit or quota: only a real message
		// shows that it has lifted.
		if err == nil && !ntfy.IsLimitReached(p.status.get(checkSending)) {
			p.status.set(checkSending, nil)
		}
		p.hasCheckedLogin.Store(true)
	}
}

// pingMonitor periodically requests the URL of an external heartbeat monitor while this process is the active pager and has no
// problems. A standby does not ping, because its pings would hide the active pager's problems.
func (p *pager) pingMonitor(ctx context.Context) {
	var pingedAt time.Time
	var lastFailure string
	for tick.Pause(ctx, time.Second) == nil {
		// With ntfy, wait until the login has been checked and the subscription to button presses has worked.
		isNtfyVerified := p.opts.Ntfy == nil || (p.hasCheckedLogin.Load() && p.hasListened.Load())
		if time.Since(pingedAt) < pingInterval || !isNtfyVerified || !p.status.isWorking() {
			continue
		}

		pingedAt = time.Now()
		if err := ping(ctx, p.opts.Ping); err == nil {
			lastFailure = ""
		} else if err.Error() != lastFailure && ctx.Err() == nil { // don't repeat the same warning
			lastFailure = err.Error()
			p.WarnAlways("the external monitor set with --ping %v", err)
		}
	}
}

// ping requests a URL. Its errors leave out the URL, whose path is usually a secret. They continue a sentence that
// begins with the monitor, as in "the external monitor ... does not answer".
func ping(ctx context.Context, u *url.URL) error {
	ctx, cancel := context.WithTimeout(ctx, pingTimeout)
	defer cancel()

	r, err := http.NewRequestWithContext(ctx, http.MethodGet, u.String(), nil)
	if err != nil {
		return errors.New("has no valid address")
	}

	resp, err := http.DefaultClient.Do(r)
	if e := new(url.Error); errors.As(err, &e) { // a url.Error contains the URL, so keep only its cause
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
