package audit

import (
	"unibus.internal/bus"
)

// This file keeps the names of earlier releases working. It holds only aliases and wrappers.

// Whole is the former name of [LastCompleteMessage].
//
// Deprecated: Use [LastCompleteMessage].
func Whole(end []byte) (seq uint64, more int) {
	return LastCompleteMessage(end)
}

// Lines is the former name of [ExportLines].
//
// Deprecated: Use [ExportLines].
func Lines(m bus.AuditBlock) []byte {
	return ExportLines(m)
}

// File is the former name of [FileVerifier].
//
// Deprecated: Use [FileVerifier].
type File = FileVerifier

// NewFile is the former name of [NewFileVerifier].
//
// Deprecated: Use [NewFileVerifier].
func NewFile(signers []string) *FileVerifier {
	return NewFileVerifier(signers)
}

// Keys is the former name of [KeyResolver].
//
// Deprecated: Use [KeyResolver].
type Keys = KeyResolver

// Note is the former name of [Writer.RecordAsync].
//
// Deprecated: Use [Writer.RecordAsync].
func (w *Writer) Note(e bus.AuditEntry) {
	w.RecordAsync(e)
}
