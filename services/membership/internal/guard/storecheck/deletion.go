package storecheck

import (
	"encoding/json"
	"path/filepath"
)

// isHalfDeleted reports whether a replica's Raft files are missing because the server crashed while deleting the
// stream. The server removes those files first and the messages second, and finishes the job at its next start by
// replaying the meta group's log.
func (s *Store) isHalfDeleted(r *replica) (isDeleted bool) {
	if r.streamDir == "" || exists(r.raftDir) {
		return false
	}

	// Search the meta group's log for the operation that removes this stream's Raft group.
	const removeStreamOp = 2
	visitOperation := func(op byte, data []byte) {
		var assignment struct {
			Group struct {
				Name string `json:"name"`
			} `json:"group"`
		}
		if op == removeStreamOp && json.Unmarshal(data, &assignment) == nil && assignment.Group.Name == r.Group {
			isDeleted = true
		}
	}

	// An unreadable log explains nothing, so ignore errors.
	logDir := filepath.Join(s.raftRoot(), MetaGroup, "msgs")
	_, _ = readAllBlocks(logDir, MetaGroup, func(entry *record) { eachOperation(entry, visitOperation) })
	return isDeleted
}
