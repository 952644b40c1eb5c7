package bus

import (
	"slices"

	"unibus.internal/bus/wire/wildcard"
)

// IgnoringQueueGroups returns p without the queue groups that its patterns may name, as in "orders.> workers". An allow
// pattern just loses its group. A deny pattern with a group is dropped, because other groups can still subscribe. So
// the result allows whatever p allows in at least one group.
func (p SubjectPatterns) IgnoringQueueGroups() SubjectPatterns {
	result := SubjectPatterns{Deny: slices.DeleteFunc(slices.Clone(p.Deny), wildcard.HasQueue)}
	for _, pattern := range p.Allow {
		subject, _ := wildcard.SplitQueue(pattern)
		result.Allow = append(result.Allow, subject)
	}
	return result
}
