package bus

// StreamLookupSubject is the request with which older client libraries find the stream of a subject. It shows the names of all
// streams of the account.
const StreamLookupSubject = "$JS.API.STREAM.NAMES"

// ReadsStream reports whether p is a valid preset that reads a stream, and so may publish to [StreamLookupSubject].
func (p Preset) ReadsStream() bool {
	kind, target, isKnown := p.split()
	if !isKnown || !kind.readsStream {
		return false
	}
	_, _, isValid := kind.subjects(target)
	return isValid
}
