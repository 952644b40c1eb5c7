package oldconf

import "bytes"

// This file bounds the work of reading an installation. The size of the files doesn't, because each user's JWT causes
// another reading of the account's signing keys and templates, and each import another reading of the exports.

const (
	// maxValuesRead is enough for 50,000 users that each have a JWT and a creds file.
	maxValuesRead = 5_000_000
	// valuesPerObject is how many plain values take as much memory as an empty JSON object.
	valuesPerObject = 5
	// bytesPerValue is how much generated text counts as one value.
	bytesPerValue = 16
)

// countValues counts n values that are about to be read at v. Once there are more than maxValuesRead, it records an
// error and returns false.
func (r *reader) countValues(v value, n int) bool {
	r.valuesRead += n
	if r.valuesRead > maxValuesRead {
		r.fail(v, "the installation has more than the limit of %d values, counting those of an account again for each user and import",
			maxValuesRead)
		return false
	}
	return true
}

// estimateValues returns an upper bound for the values in a JSON text, without decoding it.
func estimateValues(text []byte) int {
	return bytes.Count(text, []byte(",")) + bytes.Count(text, []byte("[")) + valuesPerObject*bytes.Count(text, []byte("{"))
}
