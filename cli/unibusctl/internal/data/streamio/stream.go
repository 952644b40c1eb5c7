package streamio

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/longwork"
	"unibus.internal/internal/natsd/jsapi"
	"unibus.internal/internal/natsd/snapshot"
)

// This file implements the requests that concern a single stream.

// ErrStreamDeleted means that the servers no longer list a stream.
var ErrStreamDeleted = errors.New("the stream has been deleted")

// WaitForLeader waits up to LeaderTimeout for the named stream to have a leader, and returns the leader's info about
// it. It returns ErrStreamDeleted if the stream doesn't exist.
func (c *Client) WaitForLeader(ctx context.Context, name string) (info jsapi.StreamInfo, err error) {
	isDeleted := false
	err = c.retryEagerly(ctx, LeaderTimeout, func(ctx context.Context) error {
		info = jsapi.StreamInfo{}
		err := c.Call(ctx, "STREAM.INFO."+name, nil, &info)
		if jsapi.HasErrCode(err, jsapi.CodeStreamNotFound) {
			// One server's "not found" isn't conclusive: it may be starting, or receiving a replica.
			isListed, err := c.isListed(ctx, name)
			if err != nil || isListed {
				return ErrNoLeader
			}
			isDeleted = true
			return nil
		}
		if err == nil && info.Cluster.Leader == "" {
			return ErrNoLeader
		}
		return err
	})

	if isDeleted {
		return info, ErrStreamDeleted
	}
	return info, err
}

// Subjects returns the subjects of a stream's messages, and the stream's last sequence at about that time.
func (c *Client) Subjects(ctx context.Context, name string) (subjects []string, lastSeq uint64, err error) {
	for {
		var page jsapi.StreamInfo
		if err := c.Query(ctx, "STREAM.INFO."+name,
			jsapi.Fields{"subjects_filter": ">", "offset": len(subjects)}, &page); err != nil {
			return nil, 0, err
		}

		subjects = slices.AppendSeq(subjects, maps.Keys(page.State.Subjects))
		if len(page.State.Subjects) == 0 || len(subjects) >= page.Total {
			return subjects, page.State.LastSeq, nil
		}
	}
}

// Message fetches the message that request selects from the named stream, using STREAM.MSG.GET. The bool is false if
// there is no such message.
func (c *Client) Message(ctx context.Context, name string, request jsapi.Fields) (snapshot.Message, bool, error) {
	var response struct {
		Message struct {
			Subject string    `json:"subject"`
			Seq     uint64    `json:"seq"`
			Header  []byte    `json:"hdrs"`
			Data    []byte    `json:"data"`
			Time    time.Time `json:"time"`
		} `json:"message"`
	}

	err := c.Query(ctx, "STREAM.MSG.GET."+name, request, &response)
	if jsapi.HasErrCode(err, jsapi.CodeMessageNotFound) {
		return snapshot.Message{}, false, nil
	}
	if err == nil {
		longwork.Advance(ctx) // counts as progress, which restarts the stall timeout in ctx
	}

	m := response.Message
	return snapshot.Message{Subject: m.Subject, Nanos: m.Time.UnixNano(), Seq: m.Seq, Header: m.Header, Data: m.Data}, err == nil, err
}

// IsEmpty reports whether a stream that appears in the account's list has never had a message. That includes the
// remains of a failed upload: a stream that no server has, or two replicas without a leader (IsAbandonedPair). Both
// states also occur while a server starts, so they count only once they have lasted for gracePeriod.
func (c *Client) IsEmpty(ctx context.Context, name string, gracePeriod time.Duration) (isEmpty bool, err error) {
	graceEnd := time.Now().Add(gracePeriod)
	err = Retry(ctx, LeaderTimeout+gracePeriod, func() error {
		// Returning jsapi.ErrNoResponse or ErrNoLeader causes another attempt.
		var info jsapi.StreamInfo
		err := c.Call(ctx, "STREAM.INFO."+name, nil, &info)
		switch isAbsent := jsapi.HasErrCode(err, jsapi.CodeStreamNotFound); {
		case isAbsent && time.Now().Before(graceEnd):
			return jsapi.ErrNoResponse
		case isAbsent:
			isEmpty = true
			return nil
		case err != nil:
			graceEnd = time.Now().Add(gracePeriod) // the state is unknown, so the grace period starts over
			return err
		case IsAbandonedPair(info) && time.Now().Before(graceEnd):
			return ErrNoLeader
		case IsAbandonedPair(info):
			isEmpty = true
			return nil
		case info.Cluster.Leader == "" && info.State.LastSeq == 0: // another replica may have messages
			return ErrNoLeader
		}
		isEmpty = info.State.LastSeq == 0
		return nil
	})
	return isEmpty, err
}

// DeleteStream deletes a stream, whatever it contains, and waits until it is no longer listed.
func (c *Client) DeleteStream(ctx context.Context, name string) error {
	// The response may be lost along with the stream's leader, so check the list instead.
	_ = c.Call(ctx, "STREAM.DELETE."+name, nil, nil)
	return Retry(ctx, LeaderTimeout, func() error {
		isListed, err := c.isListed(ctx, name)
		if isListed {
			return errors.New("the existing stream with this name could not be deleted")
		}
		return err
	})
}

// ParseStreamName returns a bus.Invalid error unless nats-server accepts name for a stream.
func ParseStreamName(name string) (string, error) {
	const maxNameBytes = 255
	isForbidden := func(r rune) bool { return r <= ' ' || r == 0x7f || strings.ContainsRune(`.*>/\`, r) }
	if name == "" || len(name) > maxNameBytes || strings.ContainsFunc(name, isForbidden) {
		return "", bus.E(bus.Invalid, `a stream name must be 1 to %d bytes long, and can't contain spaces or any of . * > / \`, maxNameBytes)
	}
	return name, nil
}

// NextMessage returns a stream's first message at or after seq. The bool is false if there is none.
func (c *Client) NextMessage(ctx context.Context, name string, seq uint64) (snapshot.Message, bool, error) {
	return c.Message(ctx, name, jsapi.Fields{"seq": seq, "next_by_subj": ">"})
}

// UpdateStream replaces a stream's configuration.
func (c *Client) UpdateStream(ctx context.Context, config jsapi.StreamConfig) error {
	return c.Query(ctx, "STREAM.UPDATE."+config.Name, config.Raw, nil)
}
