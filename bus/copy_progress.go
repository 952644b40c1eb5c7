package bus

import "fmt"

// FaultCopying is the code of the warning that a node is copying replicas. It needs no operator, and ends by itself.
const FaultCopying FaultCode = "copying"

// CopyProgress shows how much of its data a node has while it copies replicas from its peers, for example after a disk
// was replaced. Until it finishes, those streams have no replica to spare.
type CopyProgress struct {
	Bytes      uint64 `json:"bytes" doc:"How many bytes of its stream replicas the node has so far."`
	TotalBytes uint64 `json:"total_bytes" doc:"The total size of the node's replicas, according to the other nodes."`
}

// String formats the progress in a suitable unit, such as "12.0 of 100.0 GiB".
func (p CopyProgress) String() string {
	unit, unitBytes := "KiB", float64(1<<10)
	switch {
	case p.TotalBytes >= 1<<30:
		unit, unitBytes = "GiB", 1<<30
	case p.TotalBytes >= 1<<20:
		unit, unitBytes = "MiB", 1<<20
	}
	return fmt.Sprintf("%.1f of %.1f %s", float64(p.Bytes)/unitBytes, float64(p.TotalBytes)/unitBytes, unit)
}

// Warning returns the copy as a warning of its node.
func (p CopyProgress) Warning() NodeFault {
	return NodeFault{Code: FaultCopying, What: "it is copying, " + p.String(), Next: "unibusctl cluster wait --timeout 1h"}
}
