package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/admin"
	"unibus.internal/cli/unibusctl/term"
)

// backend performs the commands about users, rooms and the audit. One backend is a client of
// the membership API. The other, for --direct, uses the live KV (direct.go). Both follow the
// same rules and return the same documents, so a command works the same with either.
type backend interface {
	admin.Admin
	// Me returns the user of --identity.
	Me(ctx context.Context) (bus.UserDetail, error)
	// FormerNames returns the handles that people had before, for --dry-run.
	FormerNames(ctx context.Context) ([]bus.FormerName, error)
	Close()
}

// interruptedWithin is how long a change may continue after an interrupt.
const interruptedWithin = 500 * time.Millisecond

// open returns the backend that --direct selects.
func (a *app) open(ctx context.Context) (backend, error) {
	if a.set.direct {
		return a.openDirect(ctx)
	}
	return a.openAPI()
}

// withBackend runs do on the backend that --direct selects, for at most limit. The command
// line is parsed by then, so that a mistake is reported before unibusctl connects.
func (a *app) withBackend(ctx context.Context, limit time.Duration, do func(ctx context.Context, b backend) error) error {
	b, err := a.open(ctx)
	if err != nil {
		return err
	}
	defer b.Close()
	ctx, cancel := a.Within(ctx, limit)
	defer cancel()
	return do(ctx, b)
}

// readBackend runs a command that changes nothing.
func (a *app) readBackend(ctx context.Context, do func(ctx context.Context, b backend) error) error {
	return a.withBackend(ctx, term.ReadWithin, do)
}

// ask reads one thing from the backend.
func ask[T any](ctx context.Context, a *app, question func(ctx context.Context, b backend) (T, error)) (answer T, err error) {
	err = a.readBackend(ctx, func(ctx context.Context, b backend) (err error) {
		answer, err = question(ctx, b)
		return err
	})
	return answer, err
}

// makeChange makes one change, waits for its proof and prints it. It then prints the
// line about the users bucket, which scripts look for.
func (a *app) makeChange(ctx context.Context, do func(ctx context.Context, b backend) (bus.Change, error)) error {
	return a.proveChange(ctx, do, func(ctx context.Context, b backend) { a.Note(replicasOf(ctx, b)) })
}

// confirmChange asks the user a question before the change.
func (a *app) confirmChange(ctx context.Context, question string, do func(ctx context.Context, b backend) (bus.Change, error)) error {
	if err := a.Confirm(question); err != nil {
		return err
	}
	return a.makeChange(ctx, do)
}

// proveChange does the same as makeChange, but calls then after printing the change. It also
// works for a change that writes no record.
func (a *app) proveChange(ctx context.Context, do func(ctx context.Context, b backend) (bus.Change, error), then func(context.Context, backend)) error {
	shows := bus.Command("%s shows it", bus.Typed(commandThatShows(a)))
	return a.finishChange(ctx, shows, func(ctx context.Context, b backend) error {
		change, err := do(ctx, b)
		if err != nil {
			return err
		}
		if change.Expired == nil {
			change.Expired = []string{}
		}
		switch {
		case a.JSON:
			if err := a.Print(change, nil); err != nil {
				return err
			}
		case change.Verified:
			_ = printChange(a, change) // the change is made, whether or not somebody reads this
		}
		printSeenHooks(a, change)
		printRemains(a, change)
		then(ctx, b)
		next := bus.Command("repeat %s to prove it", bus.Typed(a.Command))
		switch strings.TrimPrefix(a.Command, term.Program+" ") {
		case "bootstrap", "user add": // the cluster refuses to do these twice
			next = shows
		case "room create": // the owner is added last, and only the same command completes the room
			next = bus.Command("repeat %s to complete it; if the room exists already, it is complete", bus.Typed(a.Command))
		}
		return proofOf(change, next)
	})
}

// replicasOf returns the line about the replicas of the users bucket that follows each write.
// It is empty over the API, which does not report them.
func replicasOf(ctx context.Context, b backend) string {
	if d, ok := b.(*direct); ok {
		return d.afterWrite(ctx)
	}
	return ""
}

// proofOf returns an error if a change is not proven. next is what to do then.
func proofOf(c bus.Change, next string) error {
	switch {
	case len(c.Unproven) > 0:
		if node := c.Unproven[0]; node != bus.UnknownNodes {
			next += bus.Command("; only if the node is switched off permanently: unibusctl cluster forget %s", node)
		}
		return &unproven{bus.E(bus.Unavailable, "%s: committed, not proven on %s: revision %d, closed %d, servers %s",
			c.What, strings.Join(c.Unproven, ", "), c.Revision, c.Closed, c.Servers).WithHint("%s", bus.Typed(next))}
	case !c.Verified:
		return &unproven{bus.E(bus.Unavailable, "%s: committed, not proven: revision %d, still waiting for %s",
			c.What, c.Revision, strings.Join(c.Waiting, ", ")).WithHint("%s", bus.Typed(next))}
	}
	return nil
}

// finishChange runs do, which makes a change, on the backend.
//
// An operator who interrupts a change wants to know whether it was made. The change
// therefore continues for interruptedWithin, which is usually long enough. If it is
// not, the error has the hint unsure.
func (a *app) finishChange(asked context.Context, unsure string, do func(ctx context.Context, b backend) error) error {
	b, err := a.open(asked)
	if err != nil {
		return err
	}
	defer b.Close()
	ctx, cancel := a.Within(context.WithoutCancel(asked), term.ChangeWithin)
	defer cancel()
	stop := context.AfterFunc(asked, func() { time.AfterFunc(interruptedWithin, cancel) })
	err = do(ctx, b)
	stop()
	switch {
	case err == nil || asked.Err() == nil:
		return err
	case ctx.Err() != nil && !errors.As(err, new(*unproven)):
		err = bus.E(bus.Unavailable, "interrupted: the change may or may not have been made").WithHint("%s", bus.Typed(unsure))
	}
	return &term.Outcome{Err: err}
}

// unproven is the error of a change that is committed but not proven.
type unproven struct{ err error }

func (e *unproven) Error() string { return e.err.Error() }

func (e *unproven) Unwrap() error { return e.err }

// commandThatShows returns the command that shows whether an interrupted change was made.
func commandThatShows(a *app) string {
	words := append(strings.Fields(a.Command), "", "")
	about := ""
	if len(a.Args) > 0 {
		about = a.Args[0]
	}
	switch noun := words[1]; {
	case (noun == "user" || noun == "room") && about != "":
		return bus.Command("unibusctl %s show %s", noun, about)
	case noun == "user", noun == "room", noun == "invite", noun == "conn":
		return "unibusctl " + noun + " list"
	case noun == "bootstrap":
		return "unibusctl user list"
	}
	return "unibusctl audit list"
}

func changeLine(c bus.Change) string {
	if c.Holders == 0 && c.Servers != "" { // nobody's access has changed
		return fmt.Sprintf("%s: servers %s, in %d ms", c.What, c.Servers, c.ElapsedMS)
	}
	s := fmt.Sprintf("%s: revision %d, proven by %d of %d lease holders in %d ms", c.What, c.Revision, c.Holders-len(c.Expired), c.Holders, c.ElapsedMS)
	if len(c.Expired) > 0 {
		s += "; waited out the lease of " + strings.Join(c.Expired, ", ")
	}
	if c.Servers != "" {
		s += fmt.Sprintf("; closed %d, servers %s", c.Closed, c.Servers)
	}
	if c.GoneBy != nil {
		s += "; the servers will have erased its data by " + term.Stamp(c.GoneBy)
	}
	return s
}

// userName parses a handle or key from the command line. It returns a key in the form
// U..., which both backends use in their messages.
func userName(s string) (string, error) {
	s = strings.TrimSpace(s)
	if _, err := bus.ParseHandle(s); err == nil {
		return s, nil
	}
	key, err := pastedKey(s)
	if err != nil {
		return "", bus.NoUserName(s)
	}
	return key.NKey(), nil
}

// pastedKey parses a key that was copied from a mail or a table. It accepts spaces
// around the key, and capital or small letters.
func pastedKey(s string) (bus.UserKey, error) {
	s = strings.TrimSpace(s)
	if len(s) == 64 {
		return bus.ParseUserKey(strings.ToLower(s))
	}
	return bus.ParseUserKey(strings.ToUpper(s))
}

// parseWhen parses a time, or a duration. A duration counts from now, into the future if
// sign is 1 and into the past if it is -1.
func (a *app) parseWhen(s string, sign int) (time.Time, error) {
	if d, err := bus.ParseDuration(s); err == nil {
		return a.Now().Add(time.Duration(sign) * d).UTC().Truncate(time.Millisecond), nil
	}
	t, err := bus.ParseTime(s)
	if err != nil && !strings.Contains(err.Error(), "time zone") {
		err = bus.E(bus.Invalid, "%s is neither a time (2027-01-31, 2027-01-31T12:00Z) nor a duration (90m, 24h, 30d)", term.Quote(s))
	}
	return t, err
}

// parsePast parses a time, or how long ago it was.
func (a *app) parsePast(s string) (time.Time, error) { return a.parseWhen(s, -1) }

// clusterNow returns the time by the clock of the cluster, as far as it is known.
func clusterNow(a *app) time.Time { return a.Now().Add(time.Duration(a.ahead.Load())) }

// askClock is clusterNow after a question to the cluster, whose answer shows the difference.
func askClock(ctx context.Context, a *app, b backend) (now time.Time, err error) {
	if !a.set.direct {
		_, err = b.Me(ctx)
	}
	return clusterNow(a), err
}

// deadline is the value of --expires: a time or a duration. Both count by the clock of the
// cluster: with a clock that is an hour ahead, a shift of 10 minutes would last 70.
type deadline struct {
	text string
	in   time.Duration // 0: at
	at   time.Time     // zero: never
}

func (a *app) parseDeadline(s string) (d deadline, err error) {
	d.text = s
	if d.in, err = bus.ParseDuration(s); err != nil {
		d.in = 0
		d.at, err = a.parseWhen(s, 1)
	}
	if err == nil && d.in == 0 && d.at.IsZero() { // what programs print for a time that was never set
		err = bus.E(bus.Invalid, "%s is in the past", term.Quote(s))
	}
	return d, err
}

// parseEnd is parseDeadline for what can also last for ever.
func (a *app) parseEnd(s string) (deadline, error) {
	if s == "never" {
		return deadline{}, nil
	}
	return a.parseDeadline(s)
}

// end returns the deadline as a time, which is the same each time; nil: never.
func (d *deadline) end(ctx context.Context, a *app, b backend) (*time.Time, error) {
	if d.in != 0 {
		now, err := askClock(ctx, a, b)
		if err != nil {
			return nil, err
		}
		d.in, d.at = 0, now.Add(d.in).UTC().Truncate(time.Millisecond)
	}
	if d.at.IsZero() {
		return nil, nil
	}
	at := d.at
	return &at, nil
}

// left returns the deadline as a duration from now on, in whole seconds; 0: never.
func (d *deadline) left(ctx context.Context, a *app, b backend) (time.Duration, error) {
	switch {
	case d.in != 0:
		return bus.ParseSeconds(d.text)
	case d.at.IsZero():
		return 0, nil
	}
	now, err := askClock(ctx, a, b)
	left := d.at.Sub(now).Round(time.Second)
	if err == nil && left <= 0 {
		err = bus.E(bus.Invalid, "--expires %s is in the past", term.Quote(d.text))
	}
	return left, err
}
