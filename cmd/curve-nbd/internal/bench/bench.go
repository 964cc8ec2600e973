// Package bench measures the gateway's IO path without a network. It sends random requests as a front end does,
// to a volume and a backend of its own, and removes both afterwards. CPU time and allocations are counted for the
// whole process, which should therefore be otherwise idle.
package bench

import (
	"context"
	"fmt"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/text/plain"
)

// Plan is what to measure: the product of the lists.
type Plan struct {
	Backends   []string
	Ops        []backend.OpKind
	BlockSizes []int64
	Depths     []int
	Time       time.Duration // of each row
	Size       int64         // of the volume
	Dir        string        // for the backend embedded; "" for the temporary directory
}

// Run measures every row, one backend after the other.
func (p Plan) Run(ctx context.Context, progress func(Row)) ([]Row, error) {
	var rows []Row
	for _, name := range p.Backends {
		target, err := openTarget(ctx, name, p.Dir, p.Size)
		if err != nil {
			return nil, fmt.Errorf("backend %s: %w", name, err)
		}
		err = p.each(func(op backend.OpKind, blockSize int64, depth int) error {
			row, err := measure(ctx, target.handle, testCase{op: op, blockSize: blockSize, depth: depth, time: p.Time})
			if err != nil {
				return fmt.Errorf("backend %s, %v of %s at depth %d: %w", name, op, plain.Size(blockSize), depth, err)
			}
			row.Backend = name
			progress(row)
			rows = append(rows, row)
			return nil
		})
		if closeErr := target.close(); err == nil {
			err = closeErr
		}
		if err != nil {
			return nil, err
		}
	}
	return rows, nil
}

func (p Plan) each(measure func(backend.OpKind, int64, int) error) error {
	for _, op := range p.Ops {
		for _, blockSize := range p.BlockSizes {
			for _, depth := range p.Depths {
				if err := measure(op, blockSize, depth); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

// Row is one measurement.
type Row struct {
	Backend        string  `json:"backend"`
	Op             string  `json:"op"`
	BlockSize      int64   `json:"block_size"`
	Depth          int     `json:"depth"`
	Seconds        float64 `json:"seconds"`
	Requests       int64   `json:"requests"`
	Inline         int64   `json:"requests_inline"`
	IOPS           float64 `json:"iops"`
	BytesPerSecond float64 `json:"bytes_per_second"`
	P50            int64   `json:"latency_p50_ns"`
	P95            int64   `json:"latency_p95_ns"`
	P99            int64   `json:"latency_p99_ns"`
	P999           int64   `json:"latency_p999_ns"`
	Max            int64   `json:"latency_max_ns"`
	CPUPerIO       float64 `json:"cpu_ns_per_io"`
	AllocsPerIO    float64 `json:"allocs_per_io"`
}
