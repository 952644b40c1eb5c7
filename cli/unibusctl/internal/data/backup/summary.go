package backup

import "strings"

// SummarizeContents describes the messages and files in the backup, or returns "" if it has none.
func (r *Restorable) SummarizeContents() string {
	return strings.Trim(SummarizeRooms(r.rooms)+", "+SummarizeAccounts(r.accounts), ", ")
}
