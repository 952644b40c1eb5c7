package streamio

import (
	"context"
	"fmt"
	"slices"
	"time"

	"unibus.internal/internal/jsapi"
)

// This file lists streams and consumers.

// Listing is a list of streams or of consumers.
type Listing struct {
	Streams   []jsapi.StreamInfo   `json:"streams"`
	Consumers []jsapi.ConsumerInfo `json:"consumers"`
	// Missing names the streams or consumers whose state is unknown. If all nodes of a missing item are known to be down, the item is
	// also in the list, with only its configuration.
	Missing []string `json:"missing"`
	Total   int      `json:"total"`
	Limit   int      `json:"limit"`
}

// isAwaitingLeader reports whether the list lacks a stream or consumer that may still get a leader.
func (l Listing) isAwaitingLeader() bool { return len(l.Streams)+len(l.Consumers) < l.Total }

// ListOnce requests all pages of STREAM.LIST, or of CONSUMER.LIST.<stream>.
func (c *Client) ListOnce(ctx context.Context, name string) (all Listing, err error) {
	for offset := 0; ; {
		var page Listing
		if err := c.Call(ctx, name, jsapi.Fields{"offset": offset}, &page); err != nil {
			return all, err
		}
		all.Streams = append(all.Streams, page.Streams...)
		all.Consumers = append(all.Consumers, page.Consumers...)
		all.Missing = append(all.Missing, page.Missing...)
		all.Total = page.Total
		offset += page.Limit
		if offset >= page.Total || page.Limit <= 0 {
			return all, nil
		}
	}
}

// after fills the gaps in l with the items of an earlier list. Only an item that both lists miss stays missing. Programs create,
// scale and delete streams and consumers all the time, so it can happen that no single list is complete.
func (l Listing) after(earlier Listing) Listing {
	for _, s := range earlier.Streams {
		if slices.Contains(l.Missing, s.Config.Name) && !slices.Contains(earlier.Missing, s.Config.Name) {
			l.Streams = slices.DeleteFunc(l.Streams, func(other jsapi.StreamInfo) bool { return other.Config.Name == s.Config.Name })
			l.Streams = append(l.Streams, s)
		}
	}
	for _, c := range earlier.Consumers {
		if slices.Contains(l.Missing, c.Name) {
			l.Consumers = append(l.Consumers, c)
		}
	}
	l.Missing = slices.DeleteFunc(l.Missing, func(name string) bool { return !slices.Contains(earlier.Missing, name) })
	return l
}

// List requests a list until it has every item that existed at the start and still exists, or until deadline has passed. It returns
// an error only if there was no list at all, or the listed stream is gone.
func (c *Client) List(ctx context.Context, name string, deadline time.Time) (Listing, error) {
	var all *Listing
	err := Retry(ctx, time.Until(deadline), func() error {
		l, err := c.ListOnce(ctx, name)
		if err != nil {
			return err
		}
		isAwaitingLeader := l.isAwaitingLeader()
		if all != nil {
			l = l.after(*all)
		}
		all = &l
		if isAwaitingLeader && len(l.Missing) > 0 {
			return ErrNoResponse
		}
		return nil
	})
	if all == nil || jsapi.HasErrCode(err, jsapi.CodeStreamNotFound) {
		return Listing{}, err
	}
	return *all, ctx.Err()
}

// isListed reports whether the cluster has a stream. It uses the list of streams, because a single server also answers "not found"
// while it starts or is getting a replica.
func (c *Client) isListed(ctx context.Context, name string) (bool, error) {
	list, err := c.ListOnce(ctx, "STREAM.LIST")
	hasInfo := slices.ContainsFunc(list.Streams, func(s jsapi.StreamInfo) bool { return s.Config.Name == name })
	return hasInfo || slices.Contains(list.Missing, name), err
}

// ListStreams returns the first list that the servers give. Unlike List, it does not wait for streams without a leader.
func (c *Client) ListStreams(ctx context.Context) (list Listing, err error) {
	err = Retry(ctx, LeaderTimeout, func() (err error) {
		list, err = c.ListOnce(ctx, "STREAM.LIST")
		return err
	})
	return list, err
}

// StreamNames returns the names of all streams in their order, also of those that do not answer.
func (c *Client) StreamNames(ctx context.Context) ([]string, error) {
	list, err := c.ListStreams(ctx)
	names := list.Missing
	for _, s := range list.Streams {
		names = append(names, s.Config.Name)
	}
	slices.Sort(names)
	return slices.Compact(names), err
}

// Consumers returns the consumers of a stream, without those that client libraries make to watch or to read. It returns an error if
// the position of one is unknown.
func (c *Client) Consumers(ctx context.Context, stream string) ([]jsapi.ConsumerInfo, error) {
	list, err := c.List(ctx, "CONSUMER.LIST."+stream, time.Now().Add(LeaderTimeout))
	if err != nil {
		return nil, err
	}
	kept, unknown := SelectConsumers(list, 0)
	if len(unknown) > 0 {
		return nil, fmt.Errorf("consumer %s: %w", unknown[0], ErrNoLeader)
	}
	var consumers []jsapi.ConsumerInfo
	for _, k := range kept {
		consumers = append(consumers, list.Consumers[slices.IndexFunc(list.Consumers, func(c jsapi.ConsumerInfo) bool { return c.Name == k.Name })])
	}
	return consumers, nil
}
