// Nobody can own a name in .invalid, so this path never fetches a stranger's code. Users replace it with the repository.
module berth.invalid/berth

go 1.27
