package ui

import (
	"context"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/streamclient"
)

const (
	consumersPerPage = 25
	overviewStreams  = 8
)

// maySeeFigures reports whether the API gives the user the figures of an account. Checking first avoids a refused
// request, which the audit log would record.
func (rm *roomManager) maySeeFigures(account bus.AppAccount) bool {
	grant, hasGrant := rm.grantFor(account)
	return rm.mayInspect() || (hasGrant && grant.MayInspectStreams())
}

func (rm *roomManager) grantFor(account bus.AppAccount) (bus.GrantInfo, bool) {
	rm.mu.Lock()
	defer rm.mu.Unlock()
	if rm.me != nil {
		for _, g := range rm.me.Grants {
			if g.Account == account {
				return g, true
			}
		}
	}
	return bus.GrantInfo{}, false
}

// loadStreams returns the figures of streams. The list is nil if the node is of an earlier release, or does not know
// the account yet.
func (s *server) loadStreams(ctx context.Context, q bus.AppFiguresQuery) (*bus.AppStreamList, error) {
	list, err := s.API.AppStreams(ctx, q)
	switch {
	case err != nil && bus.CodeOf(err) == bus.NotFound:
		return nil, nil
	case err != nil:
		return nil, err
	}
	list.Streams = append([]bus.AppStreamInfo{}, list.Streams...)
	return &list, nil
}

// accountFigures is the part of an account's page that the nodes measure in the background.
type accountFigures struct {
	List      *bus.AppStreamList `json:"list"` // nil: the user may not see it, or the node is of an earlier release
	Attention []attentionItem    `json:"attention"`
	Readable  []string           `json:"readable"` // the streams that a limited grant names
	HasGrant  bool               `json:"has_grant"`
	Sites     []bus.SiteStatus   `json:"sites,omitempty"`
}

func (s *server) loadAccountFigures(ctx context.Context, account bus.AppAccount) (figures accountFigures, err error) {
	grant, hasGrant := s.manager.grantFor(account)
	figures = accountFigures{Attention: []attentionItem{}, Readable: namedStreams(grant.AccountRights), HasGrant: hasGrant}
	if !s.manager.maySeeFigures(account) {
		return figures, nil
	}
	list, found, err := s.loadStreamsAndAttention(ctx, bus.AppFiguresQuery{Account: account, Limit: bus.MaxAppFigures}, nil)
	figures.List = list
	if found != nil {
		figures.Sites = slices.DeleteFunc(slices.Clone(found.Sites), func(s bus.SiteStatus) bool { return s.Account != account })
		for _, item := range found.Items {
			if item.Account == account {
				figures.Attention = append(figures.Attention, newAttentionItem(item))
			}
		}
	}
	return figures, err
}

// namedStreams returns the streams from which rights allow getting messages by name.
func namedStreams(rights bus.AccountRights) []string {
	names := []string{}
	for _, pattern := range rights.CredentialPermissions().Publish.Allow {
		for _, call := range []string{streamclient.LeaderGetPrefix, streamclient.DirectGetPrefix} {
			rest, isGet := strings.CutPrefix(pattern, call)
			if name, _, _ := strings.Cut(rest, "."); isGet && streamclient.IsName(name) {
				names = append(names, name)
			}
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// streamPage is one stream of an account. Its consumers and messages are requested in pages.
type streamPage struct {
	Stream   *bus.AppStreamInfo `json:"stream"` // nil: the figures are not known
	Coverage *bus.AppCoverage   `json:"coverage"`
	HasGrant bool               `json:"has_grant"`
}

func (s *server) loadStreamPage(ctx context.Context, account bus.AppAccount, name string) (streamPage, error) {
	var page streamPage
	_, page.HasGrant = s.manager.grantFor(account)
	if !s.manager.maySeeFigures(account) {
		return page, nil
	}
	list, err := s.loadStreams(ctx, bus.AppFiguresQuery{Account: account, Stream: name})
	if list == nil {
		return page, err
	}
	page.Coverage = &list.AppCoverage
	if len(list.Streams) > 0 {
		page.Stream = &list.Streams[0]
	}
	return page, nil
}

// consumerPage is one page of the consumers of a stream or an account, the worst first.
type consumerPage struct {
	Consumers []bus.AppConsumerInfo `json:"consumers"`
	Offset    int                   `json:"offset"`
	Total     int                   `json:"total"` // of those that match

	// Beside is a new streamPage or accountFigures, if the browser's is of another revision than the consumers.
	Beside any `json:"beside,omitempty"`

	revision string
}

// listConsumers returns a page of the consumers whose name contains the request's text.
func listConsumers(ctx context.Context, s *server, in actionRequest) (any, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	var page consumerPage
	err := loadUntilAgreed(func() (isAgreed bool, err error) {
		if page, err = s.loadConsumerPage(ctx, in); err != nil || page.revision == in.Revision {
			return true, err
		}
		return s.loadBeside(ctx, in, &page)
	})
	return page, err
}

func (s *server) loadConsumerPage(ctx context.Context, in actionRequest) (consumerPage, error) {
	q := bus.AppFiguresQuery{Account: in.Account, Stream: in.Stream, Name: in.Text, Offset: max(0, in.Offset), Limit: consumersPerPage}
	if in.Order != nil {
		return s.loadSortedConsumers(ctx, q, *in.Order)
	}
	list, err := s.API.AppConsumers(ctx, q)
	if err == nil && q.Offset > 0 && q.Offset >= list.Total { // consumers have gone
		q.Offset = clampOffset(q.Offset, list.Total, consumersPerPage)
		list, err = s.API.AppConsumers(ctx, q)
	}
	consumers := append([]bus.AppConsumerInfo{}, list.Consumers...)
	return consumerPage{Consumers: consumers, Offset: q.Offset, Total: list.Total, revision: list.Revision}, err
}

// clampOffset returns offset, or the start of the last page if it is beyond that.
func clampOffset(offset, total, pageSize int) int {
	return max(0, min(offset, (total-1)/pageSize*pageSize))
}
