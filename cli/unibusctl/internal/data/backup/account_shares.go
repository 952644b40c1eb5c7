package backup

import (
	"context"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/lease"
	"unibus.internal/bus/sys"
	"unibus.internal/cli/unibusctl/internal/data/streamio"
	"unibus.internal/internal/jsapi"
)

// This file has what a backup and a restore must know of the shares between accounts.

// DeclaredShares returns the shares that any server of view's cluster has.
func DeclaredShares(ctx context.Context, view *lease.View) (shares []bus.AppShare, err error) {
	err = streamio.Retry(ctx, streamio.LeaderTimeout, func() error {
		names, err := view.Nodes(ctx)
		if err != nil {
			return err
		}
		var responded int
		if shares, responded, err = sys.RequestAppShares(ctx, view.Config().Conn, names); responded == 0 {
			return streamio.ErrNoResponse
		}
		return err
	})
	if err != nil {
		return nil, bus.E(bus.Unavailable, "cannot list the shares between accounts: %w", err).WithHint("unibusctl cluster status")
	}
	return shares, nil
}

// precedence says that one account is copied before another.
type precedence struct{ first, then bus.AppAccount }

// earlyConsumer is a shared consumer as it was before any account was copied. It delivers to a mirror or source that is copied before
// the consumer's own account. After a restore that stream goes on from the consumer's position, and would skip the messages between
// its own copy and a later position.
type earlyConsumer struct {
	share bus.AppShare
	info  jsapi.ConsumerInfo
}

// findPrecedences extends isCopiedAfter across accounts, for each shared consumer.
func findPrecedences(
	ctx context.Context, login AccountLogin, shares []bus.AppShare, accounts []bus.AppAccount,
) (all []precedence, early []earlyConsumer) {
	for _, s := range shares {
		if s.Kind != bus.ShareConsumer || !slices.Contains(accounts, s.From) || !slices.Contains(accounts, s.To) {
			continue
		}
		if info, isFound := findConsumerOfCopy(ctx, login, s); isFound {
			all = append(all, precedence{s.To, s.From})
			early = append(early, earlyConsumer{s, info})
		} else {
			all = append(all, precedence{s.From, s.To})
		}
	}
	return all, early
}

// findConsumerOfCopy returns a shared consumer if it delivers to a mirror or source, from a stream that keeps what was consumed. If the
// exporter cannot be read, the backup says so when it comes to that account.
func findConsumerOfCopy(ctx context.Context, login AccountLogin, s bus.AppShare) (_ jsapi.ConsumerInfo, isFound bool) {
	c := login.client(s.From)
	defer c.Close()
	var info jsapi.StreamInfo
	if c.Query(ctx, "STREAM.INFO."+s.Stream, nil, &info) != nil || info.Config.RemovesConsumed() {
		return jsapi.ConsumerInfo{}, false
	}
	list, _ := c.List(ctx, "CONSUMER.LIST."+s.Stream, time.Now().Add(streamio.LeaderTimeout))
	for _, consumer := range list.Consumers {
		if consumer.Name == s.Consumer {
			return consumer, jsapi.ConsumerConfigOf(consumer.Config).DeliverSubject != ""
		}
	}
	return jsapi.ConsumerInfo{}, false
}

// withEarlyPositions returns the consumers of a stream, with those of early at the positions that they had then. A consumer that was
// made again in between keeps its own position.
func withEarlyPositions(list streamio.Listing, of bus.AppStream, early []earlyConsumer) streamio.Listing {
	list.Consumers = slices.Clone(list.Consumers)
	for i, now := range list.Consumers {
		for _, e := range early {
			isOfStream := e.share.From == of.Account && e.share.Stream == of.Name
			if isOfStream && e.info.Name == now.Name && e.info.Created.Equal(now.Created) {
				list.Consumers[i] = e.info
				list.Consumers[i].Config = now.Config
			}
		}
	}
	return list
}

// orderAccounts returns the accounts in their order, except where a precedence demands another. If the
// precedences form a cycle, one of them is ignored.
func orderAccounts(accounts []bus.AppAccount, precedences []precedence) (ordered []bus.AppAccount) {
	isEntered := map[bus.AppAccount]bool{}
	var enter func(account bus.AppAccount)
	enter = func(account bus.AppAccount) {
		if isEntered[account] {
			return
		}
		isEntered[account] = true
		for _, p := range precedences {
			if p.then == account {
				enter(p.first)
			}
		}
		ordered = append(ordered, account)
	}
	for _, account := range accounts {
		enter(account)
	}
	return ordered
}

// sharesTo returns the shares that an account imports.
func sharesTo(account bus.AppAccount, shares []bus.AppShare) []bus.AppShare {
	return slices.DeleteFunc(slices.Clone(shares), func(s bus.AppShare) bool { return s.To != account })
}

// findMissingShares returns the backup's shares to these accounts that the cluster lacks. A restore adds none: they belong to the
// inventory, and one may have been ended on purpose.
func (r *accountRestorer) findMissingShares(ctx context.Context, accounts []*AccountContents) ([]bus.AppShare, error) {
	var saved []bus.AppShare
	for _, a := range r.backup.accounts {
		isRestored := slices.ContainsFunc(accounts, func(other *AccountContents) bool { return other.Account == a.Account })
		if isRestored && !slices.Contains(r.options.Skip, a.Account) {
			saved = append(saved, a.Shares...)
		}
	}
	if len(saved) == 0 || r.options.Login.Shares == nil {
		return nil, nil
	}
	running, err := r.options.Login.Shares(ctx)
	return slices.DeleteFunc(saved, func(s bus.AppShare) bool { return slices.Contains(running, s) }), err
}
