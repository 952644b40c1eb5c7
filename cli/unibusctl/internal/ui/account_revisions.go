package ui

import (
	"context"

	"unibus.internal/bus"
)

// A page is made of several responses, and the nodes can have new figures between two of them. It would then give two numbers for one
// backlog.

// maxAgreeAttempts is enough for the reports of all nodes, which arrive together every ten seconds.
const maxAgreeAttempts = 3

// loadUntilAgreed repeats load until the responses that it has requested have the same revision. Nodes of an earlier release send
// none, so theirs always agree.
func loadUntilAgreed(load func() (isAgreed bool, err error)) error {
	for range maxAgreeAttempts {
		if isAgreed, err := load(); isAgreed || err != nil {
			return err
		}
	}
	return nil
}

// loadStreamsAndAttention returns both at one revision. known, which may be nil, saves a request if it is of that revision.
func (s *server) loadStreamsAndAttention(
	ctx context.Context, q bus.AppFiguresQuery, known *bus.Attention,
) (list *bus.AppStreamList, found *bus.Attention, err error) {
	found = known
	err = loadUntilAgreed(func() (isAgreed bool, err error) {
		if list, err = s.loadStreams(ctx, q); list == nil {
			return true, err
		}
		if found == nil || found.Revision != list.Revision {
			found, err = s.loadAttention(ctx)
		}
		return found == nil || found.Revision == list.Revision, err
	})
	return list, found, err
}

// loadBeside sets page.Beside.
func (s *server) loadBeside(ctx context.Context, in actionRequest, page *consumerPage) (isAgreed bool, err error) {
	if in.Stream != "" {
		stream, err := s.loadStreamPage(ctx, in.Account, in.Stream)
		page.Beside = stream
		return stream.Coverage == nil || stream.Coverage.Revision == page.revision, err
	}
	figures, err := s.loadAccountFigures(ctx, in.Account)
	page.Beside = figures
	return figures.List == nil || figures.List.Revision == page.revision, err
}
