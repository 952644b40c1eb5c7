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
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/jsapi"
)

// This file has the requests about one stream.

// ErrStreamDeleted says that the servers no longer list a stream.
var ErrStreamDeleted = errors.New("the stream has been deleted")

// WaitForLeader returns what the leader of a stream says about it, or ErrStreamDeleted.
func (c *Client) WaitForLeader(ctx context.Context, name string) (info jsapi.StreamInfo, err error) {
	isDeleted := false
	err = c.retryEagerly(ctx, LeaderTimeout, func(ctx context.Context) error {
		info = jsapi.StreamInfo{}
		err := c.Call(ctx, "STREAM.INFO."+name, nil, &info)
		if jsapi.HasErrCode(err, jsapi.CodeStreamNotFound) {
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

// Subjects returns the subjects of a stream's messages, and its last sequence at about that time.
func (c *Client) Subjects(ctx context.Context, name string) (subjects []string, last uint64, err error) {
	for {
		var page jsapi.StreamInfo
		if err := c.Query(ctx, "STREAM.INFO."+name, jsapi.Fields{"subjects_filter": ">", "offset": len(subjects)}, &page); err != nil {
			return nil, 0, err
		}
		subjects = slices.AppendSeq(subjects, maps.Keys(page.State.Subjects))
		if len(page.State.Subjects) == 0 || len(subjects) >= page.Total {
			return subjects, page.State.LastSeq, nil
		}
	}
}

// Message returns the message that request selects. It reports false if there is none.
func (c *Client) Message(ctx context.Context, name string, request jsapi.Fields) (Message, bool, error) {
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
		return Message{}, false, nil
	}
	if err == nil {
		longwork.Advance(ctx)
	}
	m := response.Message
	return Message{Subject: m.Subject, Nanos: m.Time.UnixNano(), Seq: m.Seq, Header: m.Header, Data: m.Data}, err == nil, err
}

// IsEmpty reports whether a listed stream has never had a message. That includes what a failed upload leaves behind: a stream that no
// server has, or a pair without a leader. Both also appear while a server starts, so they count only once they have lasted for the time
// patience.
func (c *Client) IsEmpty(ctx context.Context, name string, patience time.Duration) (isEmpty bool, err error) {
	trustedFrom := time.Now().Add(patience)
	err = Retry(ctx, LeaderTimeout+patience, func() error {
		var info jsapi.StreamInfo
		err := c.Call(ctx, "STREAM.INFO."+name, nil, &info)
		switch isAbsent := jsapi.HasErrCode(err, jsapi.CodeStreamNotFound); {
		case isAbsent && time.Now().Before(trustedFrom):
			return ErrNoResponse
		case isAbsent:
			isEmpty = true
			return nil
		case err != nil:
			trustedFrom = time.Now().Add(patience)
			return err
		case IsAbandonedPair(info) && time.Now().Before(trustedFrom):
			return ErrNoLeader
		case IsAbandonedPair(info):
			isEmpty = true
			return nil
		case info.Cluster.Leader == "" && info.State.LastSeq == 0: // another replica may have more
			return ErrNoLeader
		}
		isEmpty = info.State.LastSeq == 0
		return nil
	})
	return isEmpty, err
}

// DeleteStream deletes a stream, whatever it holds.
func (c *Client) DeleteStream(ctx context.Context, name string) error {
	// The response may get lost with the stream's leader. The list shows whether it is gone.
	_ = c.Call(ctx, "STREAM.DELETE."+name, nil, nil)
	return Retry(ctx, LeaderTimeout, func() error {
		isListed, err := c.isListed(ctx, name)
		if isListed {
			return term.Reworded("the existing stream with this name could not be deleted",
				"cannot delete the stream that is there").Err()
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

// NextMessage returns a stream's first message from seq on. It reports false if there is none.
func (c *Client) NextMessage(ctx context.Context, name string, seq uint64) (Message, bool, error) {
	return c.Message(ctx, name, jsapi.Fields{"seq": seq, "next_by_subj": ">"})
}

// UpdateStream gives a stream these settings.
func (c *Client) UpdateStream(ctx context.Context, config jsapi.StreamConfig) error {
	return c.update(ctx, "STREAM.UPDATE."+config.Name, config.Raw)
}
