package ui

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
)

// loadAllPages calls load for every page of a list of streams or consumers, and returns all entries with the revision
// of their statistics. New statistics change the order of the list, so it starts again if they arrive between two
// pages.
func loadAllPages[T any](q bus.AppFiguresQuery, load pageLoader[T]) ([]T, string, error) {
	q.Limit = protocol.MaxAppFigures
	for attempt := 1; ; attempt++ {
		all, revisions, err := loadEachPage(q, load)
		last := revisions[len(revisions)-1]
		isConsistent := len(slices.Compact(revisions)) == 1
		if err != nil || isConsistent || attempt == maxLoadAttempts {
			return all, last, err
		}
	}
}

// pageLoader loads one page of a list. It also returns the length of the list and the revision of its statistics.
type pageLoader[T any] = func(bus.AppFiguresQuery) (page []T, total int, revision string, err error)

// loadEachPage reads a list once from beginning to end. It returns the entries, and the revision of each page, of which
// there is at least one.
func loadEachPage[T any](q bus.AppFiguresQuery, load pageLoader[T]) (all []T, revisions []string, err error) {
	all = []T{}
	for {
		q.Offset = len(all)
		page, total, revision, err := load(q)
		all = append(all, page...)
		revisions = append(revisions, revision)
		if err != nil || len(page) == 0 || len(all) >= total {
			return all, revisions, err
		}
	}
}

// loadAllConsumers returns all consumers that match q, and the revision of their statistics.
func (s *server) loadAllConsumers(ctx context.Context, q bus.AppFiguresQuery) ([]bus.AppConsumerInfo, string, error) {
	return loadAllPages(q, func(q bus.AppFiguresQuery) ([]bus.AppConsumerInfo, int, string, error) {
		list, err := s.API.AppConsumers(ctx, q)
		return list.Consumers, list.Total, list.Revision, err
	})
}

// sortOrder is the column by which the user has sorted a table.
type sortOrder struct {
	Column     string `json:"column"` // its title
	Descending bool   `json:"descending"`
}

// loadSortedConsumers returns one page of the consumers that match q, in the given order. The API can't sort that way,
// so all matching consumers have to be read.
func (s *server) loadSortedConsumers(ctx context.Context, q bus.AppFiguresQuery, order sortOrder) (consumerPage, error) {
	all, revision, err := s.loadAllConsumers(ctx, q)
	if err != nil {
		return consumerPage{}, err
	}
	if err := sortConsumers(all, order); err != nil {
		return consumerPage{}, err
	}

	first := clampOffset(q.Offset, len(all), q.Limit)
	return consumerPage{Consumers: all[first:min(len(all), first+q.Limit)], Offset: first, Total: len(all), revision: revision}, nil
}

// sortConsumers sorts all in place by a column of the consumer table. It returns an error for an unknown column.
func sortConsumers(all []bus.AppConsumerInfo, order sortOrder) error {
	type consumer = bus.AppConsumerInfo
	compare, isKnown := map[string]func(a, b consumer) int{
		"Name": func(a, b consumer) int {
			return strings.Compare(strings.ToLower(a.Stream+" "+a.Name), strings.ToLower(b.Stream+" "+b.Name))
		},
		"Pending":       func(a, b consumer) int { return cmp.Compare(a.Pending, b.Pending) },
		"Unacked":       func(a, b consumer) int { return cmp.Compare(a.Unacked, b.Unacked) },
		"Redelivered":   func(a, b consumer) int { return cmp.Compare(a.Redelivered, b.Redelivered) },
		"Lost":          func(a, b consumer) int { return cmp.Compare(a.Lost, b.Lost) },
		"Last delivery": func(a, b consumer) int { return b.LastDeliveryAt.Compare(a.LastDeliveryAt) }, // the column shows an age
	}[order.Column]
	if !isKnown {
		return bus.E(bus.Invalid, "consumers can't be sorted by %q", order.Column)
	}

	slices.SortStableFunc(all, func(a, b consumer) int {
		if order.Descending {
			return compare(b, a)
		}
		return compare(a, b)
	})
	return nil
}
