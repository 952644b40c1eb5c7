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
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/internal/tick"
	"unibus.internal/internal/wording"
)

const (
	// lockLease is how long a killed command's lock blocks other commands. A command that doesn't renew its lock in
	// time loses it only if another command asks for it.
	lockLease         = 30 * time.Second
	lockRenewInterval = 8 * time.Second
	lockPollInterval  = 2 * time.Second
	// lockWaitTimeout also allows for a killed command's last call to finish, which may be a restart.
	lockWaitTimeout    = lockLease + sshTimeout
	lockReleaseTimeout = 15 * time.Second
)

// lockTokens holds this command's lock token for each ssh address at which it has asked for the lock. The token is
// empty if that node didn't respond.
type lockTokens map[string]string

type lockTokensKey struct{}

func tokensOf(ctx context.Context) lockTokens {
	tokens, _ := ctx.Value(lockTokensKey{}).(lockTokens)
	return tokens
}

// Operator returns USER@HOSTNAME for the person who runs this command.
func Operator() string {
	name := "unknown"
	if u, err := user.Current(); err == nil {
		name = u.Username
	}
	hostname, _ := os.Hostname() // on error, the username alone is still useful
	return wording.OneLine(name + "@" + hostname)
}

// Lock is proof that the caller holds the deployment lock and may change nodes. Commands get it from operation.Run.
type Lock func(*Host) LockedHost

// On returns h with the additional methods that modify the node.
func (l Lock) On(h *Host) LockedHost { return l(h) }

// TakeLock takes the deployment lock on each host, which keeps other unibusctl commands from changing the nodes until
// unlock is called. Use the returned context for all calls to the nodes. It makes them fail if another command has
// taken over the lock, and keeps a nested TakeLock from locking a node again.
//
// A node that doesn't respond is skipped, and the caller finds out when it uses that node. TakeLock returns a
// bus.Unavailable error if another command holds the lock, but waits for a killed command's lock to expire.
func TakeLock(ctx context.Context, c dialog.Session, hosts []*Host) (lockedCtx context.Context, lock Lock, unlock func(), err error) {
	tokens := lockTokens{}
	maps.Copy(tokens, tokensOf(ctx))
	holder := fmt.Sprintf("%s runs %s since %s", Operator(), cmp.Or(c.Invoked().Command, dialog.Program), c.Now().UTC().Format("15:04:05 UTC"))

	// A goroutine for each node renews its lock until unlock is called, even if ctx is canceled.
	renewCtx, stopRenewing := context.WithCancel(context.WithoutCancel(ctx))
	var renewers sync.WaitGroup
	unlock = func() {
		stopRenewing()
		renewers.Wait()
	}
	// Every command locks the nodes in the same order, so that one of two competing commands wins.
	for _, h := range slices.SortedFunc(slices.Values(hosts), func(a, b *Host) int { return cmp.Compare(a.Name, b.Name) }) {
		if _, wasAsked := tokens[h.SSH]; wasAsked || h.IsLocal() { // tokens is keyed by SSH address
			continue
		}

		token, err := h.takeLock(ctx, c, holder) // the token is "" if the node doesn't respond
		if err != nil {
			unlock()
			return ctx, nil, nil, err
		}

		tokens[h.SSH] = token
		if token != "" {
			renewers.Go(func() { h.keepLock(context.WithValue(renewCtx, lockTokensKey{}, lockTokens{h.SSH: token})) })
		}
	}

	// The Lock is a function that turns a host into one that may be changed.
	return context.WithValue(ctx, lockTokensKey{}, tokens), func(h *Host) LockedHost { return LockedHost{h} }, unlock, nil
}

// IsLocked reports whether ctx, as returned by TakeLock, holds this node's lock.
func (h *Host) IsLocked(ctx context.Context) bool { return tokensOf(ctx)[h.SSH] != "" }

// takeLock takes the node's deployment lock and returns its token, or "" if the node doesn't respond. holder describes
// this command to others. If the lock is taken, takeLock waits to see whether its holder is still alive: it fails if
// the lock is renewed, and takes over if it expires.
func (h *Host) takeLock(ctx context.Context, c dialog.Session, holder string) (string, error) {
	token := rand.Text()
	deadline := c.Now().Add(lockWaitTimeout)
	firstRenewal := ""

	for {
		output, err := h.call(ctx, "lock_take", token, strconv.Itoa(int(lockLease.Seconds())), holder)
		if err != nil {
			return "", ctx.Err() // an unreachable node isn't an error
		}

		// The script reports when the current holder last renewed the lock, or nothing if we got it.
		switch renewal := output.Get("renewed"); {
		case renewal == "": // the lock was free, and is now ours
			return token, nil
		case firstRenewal == "":
			firstRenewal = renewal
			c.Infof("%s is locked: %s. Waiting to see whether that command is still running", h.Name, output.Get("holder"))
		case renewal != firstRenewal, c.Now().After(deadline): // the holder is still running
			return "", bus.E(bus.Unavailable, "only one command can deploy at a time, and another run is changing the nodes: %s", output.Get("holder")).
				WithHint("repeat the command when the other one has finished")
		}

		if err := tick.Pause(ctx, lockPollInterval); err != nil {
			return "", err
		}
	}
}

// keepLock renews the node's lock until ctx is canceled, and then releases it.
func (h *Host) keepLock(ctx context.Context) {
	for tick.Pause(ctx, lockRenewInterval) == nil {
		_, _ = h.call(ctx, "lock_renew") // if the lock is lost, the command's next call reports that
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), lockReleaseTimeout)
	defer cancel()
	_, _ = h.call(ctx, "lock_release") // if this fails, the lock expires
}
