package pb

// TimeScaleKey is the gRPC trailer in which the leading MDS names the factor by which the cluster stretches its timeouts.
const TimeScaleKey = "curve-time-scale"
