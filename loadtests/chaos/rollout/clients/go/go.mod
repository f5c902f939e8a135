module berth.invalid/rollout

go 1.27

require berth.invalid/berth v0.0.0

replace berth.invalid/berth => ../../../../../shared/go
