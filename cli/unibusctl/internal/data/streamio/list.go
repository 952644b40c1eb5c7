package streamio

import (
	"context"
	"fmt"
	"slices"
	"time"

	"unibus.internal/internal/natsd/jsapi"
)

// This file lists streams and consumers.

// Listing is a list of streams or of consumers.
type Listing struct {
	Streams   []jsapi.StreamInfo   `json:"streams"`
	Consumers []jsapi.ConsumerInfo `json:"consumers"`
	// Missing names the streams or consumers whose state is unknown. If all of an item's nodes are known to be down,
	// the item also appears in Streams or Consumers, with only its configuration.
	Missing []string `json:"missing"`
	Total   int      `json:"total"`
	Limit   int      `json:"limit"`
}

// isAwaitingLeader reports whether the list lacks a stream or consumer that may still get a leader.
func (l Listing) isAwaitingLeader() bool { return len(l.Streams)+len(l.Consumers) < l.Total }

// ListOnce requests all pages of a list, without retrying. endpoint is "STREAM.LIST" or "CONSUMER.LIST.<stream>".
func (c *Client) ListOnce(ctx context.Context, endpoint string) (all Listing, err error) {
	for offset := 0; ; {
		var page Listing
		if err := c.Call(ctx, endpoint, jsapi.Fields{"offset": offset}, &page); err != nil {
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

// fillFrom combines two listings of streams or consumers, because a single one may never be complete while applications
// keep changing them. A listing's Missing field names the items whose servers didn't report their state. fillFrom
// returns l with those items taken from the earlier listing, where possible.
func (l Listing) fillFrom(earlier Listing) Listing {
	// A missing stream can still have a stub entry, with its configuration but no state. So don't copy a stub from
	// earlier, and remove l's stub when adding the real entry.
	for _, s := range earlier.Streams {
		if slices.Contains(l.Missing, s.Config.Name) && !slices.Contains(earlier.Missing, s.Config.Name) {
			l.Streams = slices.DeleteFunc(l.Streams, func(other jsapi.StreamInfo) bool { return other.Config.Name == s.Config.Name })
			l.Streams = append(l.Streams, s)
		}
	}

	// A consumer's stub has an empty Name, so it never matches here, and needs no such care.
	for _, c := range earlier.Consumers {
		if slices.Contains(l.Missing, c.Name) {
			l.Consumers = append(l.Consumers, c)
		}
	}

	// An item stays missing only if it was missing earlier too. Otherwise it was either filled in above, or didn't
	// exist at the time of the earlier listing.
	l.Missing = slices.DeleteFunc(l.Missing, func(name string) bool { return !slices.Contains(earlier.Missing, name) })
	return l
}

// List lists streams or consumers (see ListOnce). It retries until it has every item that existed at the start and
// still exists, or until deadline. An incomplete result isn't an error: check its Missing field. List fails if it got
// no listing at all, the stream was deleted, or ctx is canceled.
func (c *Client) List(ctx context.Context, endpoint string, deadline time.Time) (Listing, error) {
	var merged *Listing
	err := Retry(ctx, time.Until(deadline), func() error {
		latest, err := c.ListOnce(ctx, endpoint)
		if err != nil {
			return err
		}

		isAwaitingLeader := latest.isAwaitingLeader() // the missing items may still get a leader, so a retry may find them
		if merged != nil {
			latest = latest.fillFrom(*merged)
		}
		merged = &latest
		if isAwaitingLeader && len(latest.Missing) > 0 {
			return jsapi.ErrNoResponse // try again
		}
		return nil
	})

	if merged == nil || jsapi.HasErrCode(err, jsapi.CodeStreamNotFound) {
		return Listing{}, err
	}
	return *merged, ctx.Err()
}

// isListed reports whether the cluster has the named stream. It uses STREAM.LIST, because a single server also answers
// "not found" while it is starting or receiving a replica.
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

// StreamNames returns the sorted names of all streams, including those that don't respond.
func (c *Client) StreamNames(ctx context.Context) ([]string, error) {
	list, err := c.ListStreams(ctx)
	names := list.Missing
	for _, s := range list.Streams {
		names = append(names, s.Config.Name)
	}
	slices.Sort(names)
	return slices.Compact(names), err
}

// Consumers returns a stream's consumers, except the transient ones that client libraries create for watching or
// reading. It returns an error if any consumer's position is unknown.
func (c *Client) Consumers(ctx context.Context, stream string) ([]jsapi.ConsumerInfo, error) {
	list, err := c.List(ctx, "CONSUMER.LIST."+stream, time.Now().Add(LeaderTimeout))
	if err != nil {
		return nil, err
	}

	// Only the names are used, so lastSeq doesn't matter.
	kept, unknown := SelectConsumers(list, 0 /* lastSeq */)
	if len(unknown) > 0 {
		return nil, fmt.Errorf("consumer %s: %w", unknown[0], ErrNoLeader)
	}

	var consumers []jsapi.ConsumerInfo
	for _, k := range kept {
		consumers = append(consumers,
			list.Consumers[slices.IndexFunc(list.Consumers, func(c jsapi.ConsumerInfo) bool { return c.Name == k.Name })])
	}
	return consumers, nil
}
