mod faults;
mod random;
mod sim;
mod sites;
mod speed;
