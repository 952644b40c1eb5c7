package backup

import (
	"context"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/data/streamio"
	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/natsd/jsapi"
	"unibus.internal/internal/natsd/sys"
)

// This file handles shares, through which one account uses subjects or consumers of another, in backups and restores.

// DeclaredShares returns the shares between accounts that any server of view's cluster has. It retries until at least
// one server responds.
func DeclaredShares(ctx context.Context, view *lease.View) (shares []bus.AppShare, err error) {
	err = streamio.Retry(ctx, streamio.LeaderTimeout, func() error {
		nodes, err := view.Nodes(ctx)
		if err != nil {
			return err
		}

		var responded int
		shares, responded, err = sys.RequestAppShares(ctx, view.Config().Conn, nodes)
		if responded == 0 {
			return jsapi.ErrNoResponse
		}
		return err
	})
	if err != nil {
		return nil, bus.E(bus.Unavailable, "cannot list the shares between accounts: %w", err).WithHint("unibusctl cluster status")
	}
	return shares, nil
}

// precedence says that the account first is backed up before the account then.
type precedence struct{ first, then bus.AppAccount }

// earlyConsumer is a shared consumer as it was before any account was backed up. It delivers to a mirror or source that
// is backed up before the consumer's own account. After a restore, that stream continues from the consumer's position,
// so a later position would make it skip messages.
type earlyConsumer struct {
	share bus.AppShare
	info  jsapi.ConsumerInfo
}

// findPrecedences works out in which order to back up two accounts if one (From) shares a consumer with the other (To).
// The account that is copied second has the newer state, and the wrong order can lose messages:
//
//   - If the consumer feeds a mirror or source, and its stream keeps consumed messages, To goes first. Otherwise the
//     mirror's copy could be ahead of the stream's, and skip new messages after a restore.
//   - In all other cases, From goes first. Otherwise a message that is consumed in between could be in neither copy.
//
// In the first case, early gets the consumer's current state, to be saved in the backup. A later position would skip
// messages that the mirror's copy lacks.
func findPrecedences(
	ctx context.Context, login AccountLogin, shares []bus.AppShare, accounts []bus.AppAccount,
) (precedences []precedence, early []earlyConsumer) {
	for _, share := range shares {
		if share.Kind != bus.ShareConsumer || !slices.Contains(accounts, share.From) || !slices.Contains(accounts, share.To) {
			continue
		}

		if info, isFound := findFeedingConsumer(ctx, login, share); isFound {
			precedences = append(precedences, precedence{share.To /* first */, share.From /* then */})
			early = append(early, earlyConsumer{share, info})
		} else {
			precedences = append(precedences, precedence{share.From /* first */, share.To /* then */})
		}
	}
	return precedences, early
}

// findFeedingConsumer looks up the consumer of a share. isFound is true if it is a push consumer, as mirrors and
// sources use, and its stream keeps consumed messages. Errors are ignored, because the backup reports them when it
// reaches the exporting account.
func findFeedingConsumer(ctx context.Context, login AccountLogin, share bus.AppShare) (_ jsapi.ConsumerInfo, isFound bool) {
	c := login.client(share.From)
	defer c.Close()

	var info jsapi.StreamInfo
	if c.Query(ctx, "STREAM.INFO."+share.Stream, nil, &info) != nil || info.Config.RemovesConsumed() {
		return jsapi.ConsumerInfo{}, false
	}

	list, _ := c.List(ctx, "CONSUMER.LIST."+share.Stream, time.Now().Add(streamio.LeaderTimeout))
	for _, consumer := range list.Consumers {
		if consumer.Name == share.Consumer {
			return consumer, jsapi.ConsumerConfigOf(consumer.Config).DeliverSubject != ""
		}
	}
	return jsapi.ConsumerInfo{}, false
}

// withEarlyPositions returns list, the consumers of appStream, with some positions set back. early holds the state of
// consumers that feed another account's mirror or source, as read at the start of the backup. Those consumers get that
// earlier position, with their current configuration. A consumer that was recreated since then keeps its current
// position.
func withEarlyPositions(list streamio.Listing, appStream bus.AppStream, early []earlyConsumer) streamio.Listing {
	list.Consumers = slices.Clone(list.Consumers)
	for i, current := range list.Consumers {
		for _, earlier := range early {
			isSameStream := earlier.share.From == appStream.Account && earlier.share.Stream == appStream.Name
			if isSameStream && earlier.info.Name == current.Name && earlier.info.Created.Equal(current.Created) {
				list.Consumers[i] = earlier.info
				list.Consumers[i].Config = current.Config
			}
		}
	}
	return list
}

// orderAccounts sorts accounts topologically by precedences, and otherwise keeps their order. If the precedences form a
// cycle, one of them is ignored.
func orderAccounts(accounts []bus.AppAccount, precedences []precedence) (ordered []bus.AppAccount) {
	visited := map[bus.AppAccount]bool{}
	var visit func(account bus.AppAccount)
	visit = func(account bus.AppAccount) {
		if visited[account] {
			return
		}
		visited[account] = true
		for _, p := range precedences {
			if p.then == account {
				visit(p.first)
			}
		}
		ordered = append(ordered, account)
	}

	for _, account := range accounts {
		visit(account)
	}
	return ordered
}

// sharesTo returns the shares that an account imports.
func sharesTo(account bus.AppAccount, shares []bus.AppShare) []bus.AppShare {
	return slices.DeleteFunc(slices.Clone(shares), func(s bus.AppShare) bool { return s.To != account })
}

// loadCurrentShares asks the cluster for its shares, because another account may have begun to mirror a stream after the
// backup. If that fails, it adds a note to each stream that is to be written.
func (r *accountRestorer) loadCurrentShares(ctx context.Context) {
	written := r.reportsToWrite()
	if len(written) == 0 || r.options.Login.Shares == nil { // Login.Shares is nil in a restore drill
		return
	}

	var err error
	r.currentShares, err = r.options.Login.Shares(ctx)
	if err == nil {
		return
	}
	for _, report := range written {
		report.addNote("if another account has begun to mirror it since the backup, that mirror may skip new messages: %v", err)
	}
}

// knownShares returns the shares in the backup, followed by those of the cluster.
func (r *accountRestorer) knownShares() (shares []bus.AppShare) {
	for _, a := range r.backup.accounts {
		shares = append(shares, a.Shares...)
	}
	return append(shares, r.currentShares...)
}

// findMissingShares returns the shares that these accounts imported in the backup, but that the cluster doesn't have. A
// restore doesn't add them, because they are defined in the inventory, and may have been removed on purpose.
func (r *accountRestorer) findMissingShares(ctx context.Context, accounts []*AccountContents) ([]bus.AppShare, error) {
	var saved []bus.AppShare
	for _, a := range r.backup.accounts {
		isRestored := slices.ContainsFunc(accounts,
			func(other *AccountContents) bool { return other.Account == a.Account })
		if isRestored && !slices.Contains(r.options.Skip, a.Account) {
			saved = append(saved, a.Shares...)
		}
	}
	if len(saved) == 0 || r.options.Login.Shares == nil { // Login.Shares is nil in a restore drill
		return nil, nil
	}

	current, err := r.options.Login.Shares(ctx)
	return slices.DeleteFunc(saved, func(s bus.AppShare) bool { return slices.Contains(current, s) }), err
}
