mod faults;
mod random;
mod ring;
mod sim;
mod sites;
mod speed;
