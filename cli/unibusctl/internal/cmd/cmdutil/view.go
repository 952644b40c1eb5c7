package cmdutil

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/wording"
)

// AgeOrDash returns how long ago t was, or "-" if t is nil.
func AgeOrDash(a *App, t *time.Time) string {
	if t == nil {
		return "-"
	}
	return AgeOf(a, *t)
}

// RoomKind returns the display name of a room's kind, such as "job" or "durable, encrypted". retention may be nil.
func RoomKind(durable, encrypted bool, retention *bus.Retention) string {
	switch {
	case retention != nil && retention.State:
		return "state"
	case retention != nil && retention.Jobs:
		return "job"
	case durable && encrypted:
		return "durable, encrypted"
	case durable:
		return "durable"
	case encrypted:
		return "encrypted"
	}
	return "plain"
}

// ShowList prints list as a table, omitting the columns that are empty in every row. For an empty list it prints nothing; the
// caller prints a hint on stderr instead.
func ShowList[T any](a *App, list []T, header table.Row, row func(T) table.Row) error {
	if len(list) == 0 {
		return nil
	}

	rows := make([]table.Row, len(list))
	for i, v := range list {
		rows[i] = row(v)
	}

	// Remove the empty columns, from the right so that the remaining indexes stay valid.
	for column := range slices.Backward(header) {
		if slices.ContainsFunc(rows, func(r table.Row) bool { return fmt.Sprint(r[column]) != "" }) {
			continue
		}
		header = slices.Delete(header, column, column+1)
		for i := range rows {
			rows[i] = slices.Delete(rows[i], column, column+1)
		}
	}

	return term.PrintRows(&a.Console, nil, rows, header, func(r table.Row) table.Row { return r })
}

// FieldList is an ordered list of name-value pairs for a detail view.
type FieldList [][2]string

// Add appends a pair, unless the value is empty.
func (f *FieldList) Add(name string, value any) {
	if s := fmt.Sprint(value); s != "" {
		*f = append(*f, [2]string{name, s})
	}
}

// AgeOf returns how long ago something happened.
func AgeOf(a *App, t time.Time) string { return wording.FormatDuration(ClusterNow(a).Sub(t)) }

// ExpiresIn formats an expiry time relative to now, such as "in 5m" or "2h ago". It returns "" if t is nil.
func ExpiresIn(a *App, t *time.Time) string {
	switch {
	case t == nil:
		return ""
	case t.After(ClusterNow(a)) && t.Sub(ClusterNow(a)) < time.Minute:
		return "in " + wording.FormatDuration(max(t.Sub(ClusterNow(a)).Round(time.Second), time.Second))
	case t.After(ClusterNow(a)):
		return "in " + wording.FormatDuration(t.Sub(ClusterNow(a)).Round(time.Minute))
	}
	return AgeOf(a, *t) + " ago"
}

var NKeyPattern = regexp.MustCompile(`\bU[A-Z2-7]{55}\b`)

// ShortKey abbreviates a user nkey to its first eight characters. It returns any other string, such as a username,
// unchanged.
func ShortKey(s string) string {
	const nkeyLength, shownLength = 56, 8
	if len(s) != nkeyLength || s[0] != 'U' {
		return s
	}
	return s[:shownLength] + "..."
}

// JoinEach returns the descriptions of all elements of list, separated by commas.
func JoinEach[T any](list []T, describe func(T) string) string {
	parts := make([]string, len(list))
	for i, v := range list {
		parts[i] = describe(v)
	}
	return strings.Join(parts, ", ")
}
