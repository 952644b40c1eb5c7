package remote

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"maps"
	"os"
	"os/user"
	"slices"
	"strconv"
	"sync"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
	"unibus.internal/cli/unibusctl/internal/term"
)

const (
	// lockLease is how long a killed run blocks the others. A run that misses it loses the lock only if another one asks.
	lockLease         = 30 * time.Second
	lockRenewInterval = 8 * time.Second
	lockPollInterval  = 2 * time.Second
	// lockWaitTimeout also covers the last call of a killed run, which may be a restart.
	lockWaitTimeout    = lockLease + sshTimeout
	lockReleaseTimeout = 15 * time.Second
)

// lockTokens has the token of a run for each ssh address at which it has asked for the lock. It is empty if that node did not answer.
type lockTokens map[string]string

type lockTokensKey struct{}

func tokensOf(ctx context.Context) lockTokens {
	tokens, _ := ctx.Value(lockTokensKey{}).(lockTokens)
	return tokens
}

// Operator names the person who runs this command, as their own machine knows them.
func Operator() string {
	name := "unknown"
	if u, err := user.Current(); err == nil {
		name = u.Username
	}
	machine, _ := os.Hostname() // the name alone still helps
	return term.OneLine(name + "@" + machine)
}

// Lock is the permission to change nodes. Commands get it from operation.Run.
type Lock func(*Host) LockedHost

// On returns a host with the methods that change it.
func (l Lock) On(h *Host) LockedHost { return l(h) }

// TakeLock keeps other runs of unibusctl from changing the nodes until unlock is called. Use the returned context for all calls of the
// nodes: with it they fail once another run has taken over, and TakeLock does not lock the same node again.
//
// It skips a node that does not answer, which the caller finds out by itself. It returns a bus.Unavailable error if another run is at
// work, and waits for the lock of a killed one to expire.
func TakeLock(ctx context.Context, c *term.Console, hosts []*Host) (locked context.Context, lock Lock, unlock func(), err error) {
	tokens := lockTokens{}
	maps.Copy(tokens, tokensOf(ctx))
	holder := fmt.Sprintf("%s runs %s since %s", Operator(), cmp.Or(c.Command, term.Program), c.Now().UTC().Format("15:04:05 UTC"))
	holding, release := context.WithCancel(context.WithoutCancel(ctx))
	var keepers sync.WaitGroup
	unlock = func() {
		release()
		keepers.Wait()
	}
	// All runs take the nodes in the same order, so that one of two wins.
	for _, h := range slices.SortedFunc(slices.Values(hosts), func(a, b *Host) int { return cmp.Compare(a.Name, b.Name) }) {
		if _, wasAsked := tokens[h.SSH]; wasAsked || h.IsLocal() {
			continue
		}
		token, err := h.takeLock(ctx, c, holder)
		if err != nil {
			unlock()
			return ctx, nil, nil, err
		}
		tokens[h.SSH] = token
		if token != "" {
			keepers.Go(func() { h.keepLock(context.WithValue(holding, lockTokensKey{}, lockTokens{h.SSH: token})) })
		}
	}
	return context.WithValue(ctx, lockTokensKey{}, tokens), func(h *Host) LockedHost { return LockedHost{h} }, unlock, nil
}

// IsLocked reports whether the run of ctx has taken the lock of this node.
func (h *Host) IsLocked(ctx context.Context) bool { return tokensOf(ctx)[h.SSH] != "" }

// takeLock returns the token with which this run holds the node's lock, or "" if the node does not answer.
func (h *Host) takeLock(ctx context.Context, c *term.Console, holder string) (string, error) {
	token := rand.Text()
	deadline := c.Now().Add(lockWaitTimeout)
	firstRenewal := ""
	for {
		output, err := h.call(ctx, "lock_take", token, strconv.Itoa(int(lockLease.Seconds())), holder)
		if err != nil {
			return "", ctx.Err()
		}
		switch renewal := output.Get("renewed"); {
		case renewal == "":
			return token, nil
		case firstRenewal == "":
			firstRenewal = renewal
			c.Infof("%s is locked: %s. Waiting to see whether that command is still running", h.Name, output.Get("holder"))
		case renewal != firstRenewal, c.Now().After(deadline):
			return "", bus.E(bus.Unavailable, "only one command can deploy at a time, and another run is changing the nodes: %s", output.Get("holder")).
				WithHint("repeat the command when the other one has finished")
		}
		if err := stream.Pause(ctx, lockPollInterval); err != nil {
			return "", err
		}
	}
}

// keepLock renews the node's lock until ctx ends, and then releases it.
func (h *Host) keepLock(ctx context.Context) {
	for stream.Pause(ctx, lockRenewInterval) == nil {
		_, _ = h.call(ctx, "lock_renew") // if the lock is lost, the run's next call says so
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), lockReleaseTimeout)
	defer cancel()
	_, _ = h.call(ctx, "lock_release") // or else it expires
}
