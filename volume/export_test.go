package volume

import "github.com/opencurve/curve-nbd/volume/internal/route"

func init() { route.IllegalMovePanics = true }
