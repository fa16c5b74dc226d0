//! Small programs that show tidelog in use: `orders` and `embed` keep a log inside a program, the others use a cluster.
